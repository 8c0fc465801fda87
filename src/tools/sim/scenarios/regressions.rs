//! Faults that random schedules have found (S161 and on), each with its fix and without. A seed would not guard them:
//! it plays another schedule as soon as the simulator or the protocol changes.
use ordain_protocol::journal::{Health, Options};
use ordain_protocol::mutations::RemovedRule;
use ordain_protocol::replica::{Event, Insurance};
use ordain_types::{Principal, Refusal, SessionId, Span, Timestamp, TxId};
use ordain_wire::StateFlags;
use ordain_wire::path::PathMessage;
use ordain_wire::peer::PeerMessage;

use super::durable::{IMPATIENT, LONG, ON, all, ask, cluster, heal, health, is_accept, order_all, try_order};
use crate::script::{A, B, C, D, Datagram, E, Sim};
use crate::world::LIVENESS_NS;
use crate::world::faults::backoffs::Backoffs;

#[track_caller]
fn holds_only_with(fix: RemovedRule, scenario: fn(Option<RemovedRule>) -> bool) {
    assert!(scenario(None), "it fails with all rules");
    assert!(!scenario(Some(fix)), "it passes with {fix:?}");
}

/// E hears B, C and D wait for A. Their successors form the instance, and E learns that from A alone.
#[test]
fn s161_greetings_from_before_an_instance_do_not_make_it_look_lost() {
    holds_only_with(RemovedRule::KeepOldApplicants, |removed| {
        let mut sim = Sim::fresh(5, removed);
        sim.down.push(A);
        sim.run(Span::millis(500), all);
        for server in [B, C, D] {
            sim.restart(server);
        }
        sim.down.clear();
        sim.run(Span::millis(300), |datagram| datagram.to != E || datagram.from == A);
        assert!(sim.replicas[A].is_member());
        sim.replicas[E].is_member() && !sim.replicas[E].is_lost()
    });
}

/// E asks A for its first snapshot, and A restarts before it hears that.
#[test]
fn s162_the_successor_of_a_source_sends_the_snapshot() {
    let mut sim = cluster(5, ON, None);
    order_all(&mut sim, A, [1]);
    sim.restart(E);
    let is_request = |datagram: &Datagram| datagram.has(|message| matches!(message, PeerMessage::SnapRequest(_)));
    sim.run_until(|it| !is_request(it), |sim| sim.replicas[E].awaits_first_snapshot());
    sim.reboot(A);
    sim.run(Span::millis(400), all);
    assert!(sim.has_ledger(E) && sim.replicas[E].counters().given_up == 0);
}

/// E runs without its disk, asks A for promotion, and ends. B, C and D restart. E's journal must keep its vote.
#[test]
fn s163_the_change_that_ends_an_outage_promotes_only_heirs() {
    let mut sim = cluster(5, ON, None);
    let member = sim.replicas[E].sender().incarnation;
    sim.restart(E);
    let is_report = |datagram: &Datagram| datagram.has(|message| matches!(message, PeerMessage::Report(_)));
    sim.run_until(|it| !is_report(it), |sim| sim.has_ledger(E) && sim.replicas[A].fence() > 0);
    sim.down.push(E);
    for server in [B, C, D] {
        sim.reboot(server);
    }
    sim.run_until(|it| it.to == A || !is_report(it), |sim| sim.epoch(A) == 1);
    assert!(sim.replicas[A].configuration().unwrap().incarnations()[E] == member);
}

/// A change begins while D is long, as before any delay is measured. Its owner is heard, but its ACCEPT is not.
#[test]
fn s164_a_takeover_comes_sooner_once_d_has_fallen() {
    let mut sim = Sim::formed(3, None);
    let arrives = |datagram: &Datagram| datagram.from != A || !is_accept(datagram);
    sim.set_failure_timeout(Span::secs(1));
    sim.begin_change(A);
    sim.step(arrives);
    sim.set_failure_timeout(Span::millis(20));
    assert!(try_order(&mut sim, B, 1, LONG, arrives).is_some());
}

/// A leads the change for two heirs, and its disk hangs. D is long, as it is when A's links are slow too.
#[test]
fn s164_a_takeover_from_a_stalled_owner_waits_for_no_timeout() {
    let mut sim = cluster(3, IMPATIENT, None);
    sim.disks[A].is_frozen = true;
    for server in [B, C] {
        sim.reboot(server);
    }
    sim.set_failure_timeout(Span::secs(1));
    sim.begin_change(A);
    sim.run_until(all, |sim| health(sim, A) == Health::Stalled);
    assert!(sim.epoch(B) == 0 && sim.replicas[B].fence() == sim.replicas[A].fence());
    sim.run(Span::millis(100), all);
    assert!(sim.epoch(B) > 0);
}

/// The disk of each new owner hangs for 1.5 s, which counts as a stall, but is less than the timeout.
#[test]
fn s164_a_change_ends_although_each_owner_stalls_in_turn() {
    let mut sim = cluster(5, ON, None);
    sim.set_failure_timeout(Span::secs(1));
    for disk in &mut sim.disks {
        disk.sync_time = Span::millis(5);
    }
    sim.begin_change(A);
    let mut ballots = [0; 5];
    let mut thaws_at = [0; 5];
    while sim.epoch(A) == 0 {
        for server in [A, B, C, D, E] {
            let led = sim.replicas[server].counters().ballots;
            if led > ballots[server] {
                ballots[server] = led;
                thaws_at[server] = sim.local + Span::millis(1_500).get();
            }
            sim.disks[server].is_frozen = sim.local < thaws_at[server];
        }
        assert!(ballots.iter().all(|led| *led <= 1), "the lead goes round: {ballots:?}");
        sim.step(all);
    }
    assert_eq!(ballots, [1; 5]);
}

/// After a power cut, A leads, and restarts before it has a report. No takeover timer expires.
#[test]
fn s240_heirs_go_on_beside_one_that_keeps_restarting() {
    let mut sim = cluster(3, IMPATIENT, None);
    let arrives =
        |datagram: &Datagram| datagram.to != A || !datagram.has(|message| matches!(message, PeerMessage::Report(_)));
    // A new process cannot vote until it has synced. The others must not depend on hearing that.
    sim.unsaid = StateFlags::NO_VOTE;
    sim.cut_power();
    for _ in 0..2 {
        sim.run(Span::millis(20), arrives);
        sim.reboot(A);
    }
    assert!(sim.epoch(B) > 0);
}

fn hides_outcome_from_c(datagram: &Datagram) -> bool {
    let tells = |message: &PeerMessage<'_>| matches!(message, PeerMessage::Accepted(_) | PeerMessage::Config(_));
    datagram.to != C || !(is_accept(datagram) || datagram.has(tells))
}

/// C is promoted, and never learns of it. A restarts, and lacks its own vote to deliver what B has delivered.
#[test]
fn s241_an_heir_does_not_rely_on_a_member_that_is_epochs_behind() {
    let mut sim = cluster(3, IMPATIENT, None);
    let arrives = hides_outcome_from_c;
    sim.reboot(C);
    let heir = sim.replicas[C].sender().incarnation;
    sim.run_until(arrives, |sim| sim.replicas[B].configuration().unwrap().incarnations()[C] == heir);
    for request in [1, 2] {
        assert!(try_order(&mut sim, B, request, LONG, arrives).is_some());
        sim.run(Span::millis(100), arrives);
    }
    sim.reboot(A);
    assert!(try_order(&mut sim, B, 3, LONG, arrives).is_some());
}

/// Only C has a long frame, which its links do not carry. Its probes get no replies. B is down.
#[test]
fn s242_an_overdue_change_gets_its_frames_through_an_undetected_black_hole() {
    let mut sim = Sim::formed_to_probe(3);
    let is_probe = |part: &PeerMessage<'_>| matches!(part, PeerMessage::Path(PathMessage::Probe(it)) if it.padding > 0);
    let arrives = |datagram: &Datagram| datagram.from != C || (datagram.body.len() < 600 && !datagram.has(is_probe));
    sim.set_failure_timeout(Span::millis(20));
    sim.down.push(B);
    for request in 2..16 {
        sim.ask_without_turn(C, TxId::new([request; 16]), request.into(), request.into());
    }
    assert!(try_order(&mut sim, A, 1, Span::secs(3), arrives).is_some() && sim.answers.len() >= 15);
}

/// All are stopped with their journals off. A then leads, but its disk hangs.
#[test]
fn s243_heirs_go_on_beside_one_that_cannot_remove_its_saved_state() {
    let mut sim = cluster(3, Options { is_on: false, ..IMPATIENT }, None);
    for server in [A, B, C] {
        sim.stop_and_save(server);
    }
    sim.cut_power();
    sim.disks[A].is_frozen = true;
    assert!(try_order(&mut sim, B, 1, Span::secs(3), all).is_some());
}

/// A lacks frames that B's saved state has dropped. C stays down, so nobody should wait for its reply.
#[test]
fn s244_an_heir_asks_for_a_snapshot_once_all_that_it_hears_lack_a_frame() {
    let mut sim = cluster(3, Options { is_on: false, ..IMPATIENT }, None);
    assert_eq!(try_order(&mut sim, B, 1, LONG, |it| it.to != A || it.frames().is_empty()), Some(1));
    for server in [A, B] {
        sim.stop_and_save(server);
    }
    sim.cut_power();
    sim.down.push(C);
    sim.run_until(all, |sim| sim.replicas[A].is_member());
    assert_eq!(sim.replicas[A].counters().catch_ups, 1);
    assert!(sim.replicas[A].counters().pulls_sent <= 3);
}

/// Only C gets the votes of A, D and E, and only C lacks their value. Then A dies.
#[test]
fn s257_a_decided_value_is_fetched_from_any_voter() {
    let mut sim = cluster(5, ON, None);
    let arrives = |datagram: &Datagram| match datagram.to {
        C => !is_accept(datagram),
        _ => !datagram.has(|message| matches!(message, PeerMessage::Accepted(_))),
    };
    sim.begin_change(B);
    sim.run(Span::millis(5), |it| arrives(it) && !it.has(|it| matches!(it, PeerMessage::Value(_))));
    sim.down.push(A);
    sim.run(Span::millis(10), arrives);
    assert!(sim.epoch(C) > 0);
}

/// C promises a ballot and hears its peers, but never the outcome.
#[test]
fn s245_a_member_that_is_stuck_in_a_past_epoch_sends_its_clients_away() {
    let mut sim = cluster(3, ON, None);
    sim.begin_change(A);
    sim.run(Span::millis(1_100), hides_outcome_from_c);
    ask(&mut sim, C, 1);
    assert!(matches!(sim.refusals[..], [(1, refused)] if refused.why == Refusal::NoQuorum));
}

/// A single server restarts twice. It has not yet delivered its first stream, so it is promoted without one.
#[test]
fn s165_a_single_server_opens_the_stream_that_it_had_no_room_for() {
    let mut sim = cluster(1, ON, None);
    sim.slice = Some(1);
    for request in 1..=15 {
        ask(&mut sim, A, request);
    }
    for _ in 0..2 {
        sim.sync(A);
        sim.reboot(A);
        sim.run_until(all, |sim| sim.replicas[A].is_member());
    }
    assert!(try_order(&mut sim, A, 16, LONG, all) == Some(16));
}

/// A session was opened by a clock that is ahead. One of its requests is delivered after its end.
#[test]
fn s166_an_ended_session_is_refused_for_good_though_it_is_of_the_future() {
    let mut sim = Sim::fresh(3, None);
    sim.clocks.fill(100);
    let mut sim = sim.form();
    ask(&mut sim, A, 1);
    sim.pass_all();
    let now = sim.at(A);
    sim.replicas[A].end_session(now, Principal::new(1), SessionId { created: Timestamp::new(900), nonce: 7 });
    ask(&mut sim, A, 2);
    sim.pass_all();
    let [(2, refused)] = sim.refusals[..] else { panic!("{:?}", sim.refusals) };
    assert_eq!(refused.why, Refusal::SessionUnknown);
    assert!(refused.is_final);
}

/// D and E turn deaf, and then die. Their last word is that they suspect all others.
#[test]
fn s167_deaf_accusers_do_not_prevent_a_change() {
    let mut sim = cluster(5, ON, None);
    sim.run(Span::millis(300), |datagram| datagram.to < D);
    sim.down = vec![D, E];
    assert!(try_order(&mut sim, A, 1, LONG, all).is_some());
}

/// C begins a change, turns deaf, and is not heard by A. B restarts. Its heir hears both, so it sees no need to lead.
#[test]
fn s168_a_member_leads_the_change_that_needs_an_heir() {
    let mut sim = cluster(3, IMPATIENT, None);
    sim.down.push(B);
    sim.run(LONG, |_| false);
    sim.begin_change(C);
    sim.step(|datagram| datagram.from == C);
    sim.run(LONG, |_| false);
    sim.reboot(B);
    assert!(try_order(&mut sim, A, 1, Span::secs(3), |it| it.to == B || (it.from, it.to) == (B, A)).is_some());
}

/// C turns deaf during a change. Each ballot of its own would stop the others until their next timeout.
#[test]
fn s169_a_deaf_server_takes_over_no_change() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(100));
    sim.begin_change(A);
    sim.step(|datagram| datagram.from == A);
    sim.run(LONG, |datagram| datagram.to != C);
    assert!(sim.replicas[C].fence() > 0);
    assert!(sim.replicas[C].counters().ballots == 0);
}

/// E begins a change as it turns deaf, and its disk hangs. D is down, so A needs the heirs of B and C.
#[test]
fn s250_a_member_does_not_wait_for_the_disk_of_a_leader_that_cannot_hear_it() {
    let mut sim = cluster(5, IMPATIENT, None);
    for server in [B, C] {
        sim.reboot(server);
    }
    sim.down.push(D);
    sim.disks[E].is_frozen = true;
    sim.begin_change(E);
    assert!(try_order(&mut sim, A, 1, Span::millis(900), |datagram| datagram.to != E).is_some());
}

/// A and B are a bare majority of heirs. B takes over from A shortly before A's wait ends.
#[test]
fn s251_a_new_leader_does_not_begin_the_wait_for_one_more_again() {
    let mut sim = cluster(3, Options { patience: Some(LONG), ..ON }, None);
    sim.set_failure_timeout(Span::millis(200));
    sim.cut_power();
    sim.down.push(C);
    assert_eq!(try_order(&mut sim, A, 1, LONG, all), None);
    assert!([A, B].iter().all(|server| sim.replicas[*server].counters().ballots == 1));
    assert!(try_order(&mut sim, A, 1, Span::millis(100), all).is_some());
}

/// D is in touch with C and E, which makes a majority. But E gets no frames, so D never sees one decided.
#[test]
fn s252_a_member_that_cannot_deliver_what_others_have_sends_its_clients_away() {
    let mut sim = cluster(5, ON, None);
    let arrives = |datagram: &Datagram| {
        (datagram.to != D || [C, E].contains(&datagram.from)) && (datagram.to != E || datagram.frames().is_empty())
    };
    assert_eq!(try_order(&mut sim, B, 1, LONG, arrives), Some(1));
    sim.run(Span::millis(1_100), arrives);
    assert!(sim.replicas[D].has_quorum(sim.at(D)) && sim.epoch(D) == 0);
    ask(&mut sim, D, 2);
    let is_sent_away = matches!(sim.refusals[..], [(2, refused)] if refused.why == Refusal::NoQuorum);
    assert!(try_order(&mut sim, D, 2, LONG, all).is_some());
    assert!(is_sent_away);
}

/// C is dead, and only D hears B. So D sees that A, B and E suspect C, and begins a change before its own, longer
/// timeout. But A leads without B's report, finds two accusers, and closes nothing.
#[test]
fn s253_changes_that_close_nothing_do_not_put_off_a_suspicion() {
    let mut sim = Sim::formed(5, None);
    sim.set_failure_timeout(Span::millis(100));
    sim.replicas[D].set_insurance(Insurance::Fixed(LONG));
    sim.down.push(C);
    let is_vote = |message: &PeerMessage<'_>| matches!(message, PeerMessage::Report(_) | PeerMessage::Prepare(_));
    let order = try_order(&mut sim, A, 1, Span::secs(4), |it| it.from != B || (it.to == D && !it.has(is_vote)));
    assert!(sim.epoch(A) > 2, "several changes have closed nothing");
    assert!(order.is_some());
}

/// Each process of C dies as soon as it has a stream, and holds up the order for D. The next is ready by then.
#[test]
fn s254_a_server_that_keeps_crashing_holds_up_the_order_less_and_less() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(100));
    let end = sim.local + Span::secs(5).get();
    let mut crashes = 0;
    while sim.local < end {
        if sim.replicas[C].is_member() {
            sim.restart(C);
            crashes += 1;
        }
        sim.step(all);
    }
    assert!(crashes > 5, "C is promoted again and again");
    assert!(crashes < 12);
}

/// As above, but each stream lasts for more than a second, since that is how long it takes to notice the crash.
#[test]
fn s377_a_server_that_keeps_crashing_backs_off_however_long_the_failure_timeout_is() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(1_100));
    let began = sim.local;
    let mut crashes = 0;
    let mut without_stream_ns = 0;
    while sim.local - began < Span::secs(8).get() {
        if sim.replicas[C].is_member() {
            sim.restart(C);
            crashes += 1;
        }
        let before = sim.local;
        sim.step(all);
        if sim.replicas[A].writers().len() == 2 {
            without_stream_ns += sim.local - before;
        }
    }
    assert!(crashes > 2, "C is promoted again and again");
    assert!(without_stream_ns > Span::secs(2).get(), "the order could go on for only {without_stream_ns} ns");
}

/// C promises A's ballot and turns deaf, so it never learns that A has its frame, or that the change is over.
#[test]
fn s376_a_deaf_server_sends_its_frames_with_ever_fewer_of_its_reports() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::secs(10));
    sim.ask(C, 'x', 1);
    sim.lose(C, A);
    sim.lose(C, B);
    sim.begin_change(A);
    sim.turn(A);
    sim.pass(A, C);
    assert!(sim.replicas[C].fence() > 0);
    let mut reports = 0;
    let mut frames = 0;
    sim.run(Span::secs(1), |it| {
        if it.from == C && it.to == A {
            reports += usize::from(it.has(|message| matches!(message, PeerMessage::Report(_))));
            frames += it.frames().len();
        }
        it.to != C
    });
    assert!(reports > 100, "{reports} reports");
    assert!((1..20).contains(&frames), "{frames} frames went with {reports} reports");
}

fn is_pledge(datagram: &Datagram) -> bool {
    datagram.has(|message| matches!(message, PeerMessage::Pledge(_)))
}

fn a_hears_only_pledges(datagram: &Datagram) -> bool {
    datagram.to != A || is_pledge(datagram)
}

/// A restarts, and hears no member, so it keeps asking for votes. The others restart in turn without their files. Each
/// votes for A before it hears of the instance, and then rejoins that.
#[test]
fn s378_votes_from_a_rolling_restart_form_no_second_instance() {
    let mut sim = Sim::formed(5, None);
    sim.set_failure_timeout(Span::millis(20));
    sim.restart(A);
    for server in [B, C, D, E] {
        sim.restart(server);
        let mut has_voted = false;
        sim.run(Span::millis(110), |it| {
            has_voted |= it.from == server && is_pledge(it);
            let server_hears_only_a = it.to != server || it.from == A;
            a_hears_only_pledges(it) && server_hears_only_a
        });
        assert!(has_voted);
        assert!(!sim.replicas[A].is_member(), "A has formed an instance beside the running one");
        sim.run_until(a_hears_only_pledges, |sim| sim.replicas[server].is_member());
    }
    sim.run_until(all, |sim| sim.replicas[A].is_member());
    assert_eq!(sim.replicas[A].instance(), sim.replicas[B].instance());
}

/// Ten successors of C die as soon as they have a stream. The next is sound, but returns only after the back-off that
/// the schedules allow for, which is longer than their usual time.
#[test]
fn s351_a_back_off_outlasts_the_faults_for_as_long_as_the_schedules_allow() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(20));
    let mut backoffs = Backoffs::default();
    let mut run_until_writers = |sim: &mut Sim, count: usize| {
        let began = sim.local;
        while sim.replicas[A].writers().len() != count {
            let allowed_ns = backoffs.time_after(began) + Span::millis(500).get();
            assert!(sim.local - began < allowed_ns, "it waits for too long");
            sim.step(all);
            backoffs.watch(sim.local, sim.replicas[A].configuration().unwrap());
        }
        sim.local - began
    };
    let mut away_ns = 0;
    for _ in 0..=10 {
        sim.down.push(C);
        run_until_writers(&mut sim, 2);
        sim.down.clear();
        sim.restart(C);
        away_ns = run_until_writers(&mut sim, 3);
    }
    assert!(away_ns > LIVENESS_NS);
}

/// C's stream is closed, and its wish for another never arrives. Its timeout for a lost quorum is still running.
#[test]
fn s255_a_member_that_gets_no_stream_sends_its_clients_away() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(100));
    sim.run_until(|it| it.from != C, |sim| sim.epoch(C) == 1);
    sim.run(Span::millis(1_100), |it| it.from != C);
    assert!(sim.replicas[C].has_quorum(sim.at(C)) && sim.epoch(A) == 1);
    ask(&mut sim, C, 1);
    let is_sent_away = matches!(sim.refusals[..], [(1, refused)] if refused.why == Refusal::NoQuorum);
    assert!(try_order(&mut sim, C, 1, LONG, all).is_some());
    assert!(is_sent_away);
}

/// A closes the stream of B before C has heard that B leaves.
#[test]
fn a_graceful_stop_is_reported_also_if_its_change_overtakes_the_word_of_it() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(LONG);
    sim.run(Span::millis(100), all);
    sim.replicas[B].drain();
    sim.run_until(|it| (it.from, it.to) != (B, C), |sim| sim.epoch(C) == 1);
    let told =
        |sim: &Sim| sim.events.iter().filter(|(at, event)| *at == C && matches!(event, Event::Left { .. })).count();
    assert_eq!(told(&sim), 0);
    sim.run(Span::millis(100), all);
    assert_eq!(told(&sim), 1);
}

/// B hears a peer whose clock is not synchronized yet. A majority's suspicion needs B.
#[test]
fn s256_a_clock_error_that_has_passed_does_not_put_off_a_suspicion() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(100));
    sim.replicas[B].set_clock(true, Span::secs(5));
    sim.run(Span::millis(500), all);
    sim.replicas[B].set_clock(true, Span::default());
    sim.down.push(C);
    sim.run(Span::secs(1), all);
    assert!(sim.epoch(A) > 0);
}

/// S272. A forms the instance, and is cut off before B and C learn that.
#[test]
fn s272_a_silent_coordinator_does_not_cost_its_voters_their_seats() {
    let mut sim = Sim::fresh(3, None);
    let is_config = |datagram: &Datagram| datagram.has(|message| matches!(message, PeerMessage::Config(_)));
    sim.run_until(|it| !is_config(it), |sim| sim.replicas[A].is_member());
    sim.run(Span::secs(6), |it| it.from != A && it.to != A);
    sim.run(Span::secs(1), all);
    assert!(sim.replicas.iter().all(|it| it.is_member() && !it.is_lost()));
}

/// C pauses, loses its stream, and misses five entries. Then it runs again, but gets no frames yet.
fn returning_member() -> Sim {
    let mut sim = cluster(3, Options { is_on: false, ..IMPATIENT }, None);
    sim.down.push(C);
    sim.run_until(all, |sim| sim.epoch(A) == 1 && sim.epoch(B) == 1);
    order_all(&mut sim, A, 1..=5);
    sim.run(LONG, all);
    sim.down.clear();
    sim
}

fn brings_c_no_frame(datagram: &Datagram) -> bool {
    datagram.to != C || datagram.frames().is_empty()
}

/// Whether A answers each request within D / 2 while C lacks its frames. Once C gets them, it must write again.
fn is_undisturbed_by_c(mut sim: Sim) -> bool {
    for request in 6..46 {
        if try_order(&mut sim, A, request, Span::millis(10), brings_c_no_frame).is_none() {
            return false;
        }
        sim.run(Span::millis(5), brings_c_no_frame);
    }
    assert_eq!((sim.epoch(A), sim.epoch(C)), (1, 1));
    heal(&mut sim);
    true
}

/// A ballot of C would fence A and B, and C could not propose a value without its bases.
#[test]
fn s349_a_member_that_is_far_behind_leads_no_change_for_its_stream() {
    assert!(is_undisturbed_by_c(returning_member()));
}

/// A and B hear C while it is still in epoch 0, so they cannot see what it lacks until it asks for a stream.
#[test]
fn s350_a_member_that_is_far_behind_is_given_no_stream() {
    let mut sim = returning_member();
    let is_config = |datagram: &Datagram| datagram.has(|message| matches!(message, PeerMessage::Config(_)));
    sim.run(Span::millis(50), |it| brings_c_no_frame(it) && !is_config(it));
    assert_eq!(sim.epoch(C), 0);
    assert!(is_undisturbed_by_c(sim));
}
