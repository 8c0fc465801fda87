//! Long data between users and servers: uploads and their buffers, retries, and readers that cannot take it
//! (R-UPLOAD, R-UPLOAD-BUFFER, R-TOO-LONG, R-AWAITED, R-CONGESTION, R-READS-LONG).
//!
//! A script sets its situation up with `assert!`, which must hold with the mutation too. It judges with `hold!`.
mod links;
mod refusals;

use std::cell::Cell;
use std::rc::Rc;

use ordain_client::{Ask, Bookmark, Choice, Client, Connector, Options, QueryError, Reader, SendError, SubmitError};
use ordain_protocol::ledger::DataLimits;
use ordain_protocol::mutations::RemovedRule;
use ordain_types::{Cause, DATA_MAX, Fix, LONG_DATA_MAX, OrderNo, Refusal, RequestNo, SessionId, Span, TxId};
use ordain_wire::auth::principal_id;
use ordain_wire::bulk::{Extras, Seal};
use ordain_wire::client::{Refused, ToClient, ToServer, parse_to_server};
use ordain_wire::data::reads_long::VERSION_OF_LONG_DATA;
use ordain_wire::data::send::SendView;
use ordain_wire::records::Lookup;
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, Notice, PAYLOAD_MIN};

use crate::check::{Broken, hold};
use crate::cluster::{Cluster, MS, Transit, identity};
use crate::scenarios::archives::{needs_fix, needs_rule, passes};
use crate::scenarios::testbed::users::{End, PARTICIPANT, Task, read_to_end, subscribe};
use crate::scenarios::testbed::{OFF, SECOND, Setup, Testbed, id};
use crate::script::{A, B, C};
use crate::world::datagrams::Endpoint;

const ONE_SERVER: Setup = setup(&[OFF]);
const THREE_SERVERS: Setup = setup(&[OFF; 3]);
/// The buffers of a server, and how many of them one principal may have.
const BUFFERS: usize = 32;
const SHARE: usize = 24;
const TWO_PIECES: usize = 2 * DATA_MAX;

type Results = Vec<Result<u64, SendError>>;

const fn setup(archives: &'static [Option<u64>]) -> Setup {
    Setup { retain_entries: 1_024, data: DataLimits::new(2 << 20, 1 << 20), ..Setup::of(archives) }
}

fn data_of(tx: TxId, len: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(tx.bytes()[0].into());
    std::iter::repeat_with(|| random.u8(..)).take(len).collect()
}

/// A client that prefers the first server, and outlasts any script.
fn connect(connector: &Connector) -> Client {
    connector.connect(Options { timeout: Span::secs(60), choice: Choice::Server(id(A)), ..Options::default() }).unwrap()
}

/// Submits all these transactions as soon as the client takes them, and waits for their results.
fn send_together(client: &mut Client, ids: &[TxId], len: usize) -> Results {
    let mut results = Results::new();
    let mut unsent = ids.iter().copied().peekable();
    while results.len() < ids.len() {
        while let Some(&tx) = unsent.peek() {
            match client.try_send(&Ask { tx, participants: &[PARTICIPANT], depth: 0, user: 0 }, &data_of(tx, len)) {
                Ok(_) => drop(unsent.next()),
                Err(SendError::Submit(SubmitError::Full)) => break,
                Err(error) => panic!("{error}"),
            }
        }
        client.poll(Span::secs(1)).unwrap();
        while let Some(sent) = client.next_sent() {
            results.push(sent.result.map(|place| place.order.get()));
        }
    }
    results
}

impl Transit {
    /// Its SENDs, each with its session.
    fn sends(&self) -> impl Iterator<Item = (SessionId, SendView<'_>)> {
        let is_for_server = matches!(self.to, Endpoint::ForClients(_));
        let parsed = parse_to_server(self.body(), SessionId::default()).ok().filter(|_| is_for_server);
        parsed.into_iter().flatten().filter_map(|(session, message)| match message {
            ToServer::Send(send) => Some((session, send)),
            _ => None,
        })
    }

    fn has_piece(&self, is_wanted: impl Fn(&SendView<'_>) -> bool) -> bool {
        self.sends().any(|(_, send)| is_wanted(&send))
    }

    fn has_first_piece(&self) -> bool {
        self.has_piece(|piece| piece.offset == 0)
    }
}

impl Testbed {
    fn turn_long_data_on(&mut self) {
        for server in 0..self.settings.servers {
            self.roles(server).allow_data(LONG_DATA_MAX);
        }
        self.send_long(1, TWO_PIECES);
    }

    fn new_ids(&mut self, count: usize) -> Vec<TxId> {
        (0..count).map(|_| self.new_tx()).collect()
    }

    /// Has a new process send so many transactions at once.
    fn begin_uploads(&mut self, count: usize, len: usize) -> Task<Results> {
        let ids = self.new_ids(count);
        self.spawn(move |connector| send_together(&mut connect(connector), &ids, len))
    }

    /// The same after the client's credit has expired, so that the servers' small windows do not hold any back.
    fn begin_burst(&mut self, count: usize, len: usize) -> Task<Results> {
        let ids = self.new_ids(count);
        self.spawn(move |connector| {
            let mut client = connect(connector);
            ordain_os::poll::pause(Span::millis(10)).unwrap();
            while client.drive().unwrap() {}
            ordain_os::poll::pause(Span::millis(150)).unwrap();
            send_together(&mut client, &ids, len)
        })
    }

    fn send_long(&mut self, count: usize, len: usize) {
        let uploads = self.begin_uploads(count, len);
        self.finish([&uploads]);
    }

    /// Begins uploads whose first pieces never arrive, and waits until the others have. Each has a process of its own,
    /// since a sender repairs its losses before it begins further uploads.
    fn begin_stuck_uploads(&mut self, count: usize) -> Vec<Task<Results>> {
        let uploads: Vec<_> = (0..count).map(|_| self.begin_burst(1, TWO_PIECES)).collect();
        let users: Vec<_> = uploads.iter().map(|upload| upload.user).collect();
        self.lose(move |datagram| datagram.has_first_piece() && users.iter().any(|user| datagram.is_from_user(*user)));
        self.run_until("the first attempts", |it| it.lost.len() >= count);
        self.run(MS);
        uploads
    }

    /// Heals the network, and waits until all these uploads have their places.
    fn finish<'a>(&mut self, uploads: impl IntoIterator<Item = &'a Task<Results>>) {
        self.heal();
        for upload in uploads {
            for result in self.join(upload) {
                result.unwrap();
            }
        }
    }

    /// Loses the first datagram that brings a user a part of this transaction.
    fn lose_page_once(&mut self, number: u64) {
        let was_lost = Cell::new(false);
        self.lose(move |datagram| {
            let has_it = datagram.tells(|message| {
                matches!(message, ToClient::Transactions(page) if (page.from.number..page.next.number).contains(&number))
            });
            has_it && !was_lost.replace(true)
        });
    }

    /// The data that a reader gets for a transaction.
    fn read_data(&mut self, tx: TxId) -> Vec<u8> {
        self.call(move |connector| {
            let (batch, _) = connector.reader(Span::secs(5)).unwrap().read(Lookup::Tx(tx), 1).unwrap();
            batch.iter().flat_map(|transaction| transaction.data).copied().collect()
        })
    }
}

/// Sends the sender of a piece a refusal in its server's name.
fn refuse(cluster: &mut Testbed, datagram: &Transit, refusal: impl FnOnce(RequestNo) -> Refused) {
    let (session, piece) = datagram.sends().next().expect("it has a piece");
    let refused = refusal(piece.request.request);
    let mut bytes = [0; 128];
    let mut body = BodyWriter::new(&mut bytes[ENVELOPE_LEN..]);
    refused.put(&mut body).unwrap();
    let body_len = body.len();
    let principal = principal_id(cluster.client_name).unwrap();
    let envelope = ClientEnvelope { instance: cluster.settings.remembered, principal, session };
    let key = ordain_client::Cluster::new(Vec::new(), &identity(cluster.client_name)).key;
    let seal = Seal { key: &key, aes: None, offer: Extras::offer(false).with_aegis().with_upload_acks() };
    let len = seal.for_client(&mut bytes, &envelope, Notice::default(), body_len);
    Cluster::send(cluster, datagram.to, datagram.from.address(), &Rc::from(&bytes[..len]));
}

/// A newcomer finds all buffers of its principal taken by uploads that have just grown, and then grow no more.
fn newcomer_behind_stuck_uploads(cluster: &mut Testbed) -> Result<(), Broken> {
    cluster.turn_long_data_on();
    let stuck = cluster.begin_stuck_uploads(SHARE);
    let newcomer = cluster.begin_uploads(1, 3 * DATA_MAX);
    cluster.run(3 * MS);
    let refusals = cluster.roles(A).metrics().uploads_refused.get();
    cluster.run(900 * MS);
    let displaced = cluster.roles(A).metrics().uploads_abandoned.get();
    // By now the server advises its longest wait, to which the client adds jitter.
    cluster.run(600 * MS);
    let is_served = newcomer.is_done();
    cluster.finish(stuck.iter().chain([&newcomer]));
    hold!(displaced == 0, "R-UPLOAD-BUFFER", "an upload was displaced within a second");
    hold!(refusals == 1, "R-UPLOAD-BUFFER", "{refusals} pieces of one attempt have asked for a buffer");
    hold!(is_served, "R-UPLOAD-BUFFER", "uploads that do not grow keep the newcomer out");
    Ok(())
}

#[test]
fn slow_senders_do_not_displace_each_other() {
    passes(ONE_SERVER, newcomer_behind_stuck_uploads);
}

#[test]
fn an_upload_that_has_stopped_yields_its_buffer() {
    passes(ONE_SERVER, newcomer_behind_stuck_uploads);
}

#[test]
fn the_rest_of_a_refused_attempt_asks_for_no_buffer() {
    passes(ONE_SERVER, newcomer_behind_stuck_uploads);
}

#[test]
fn one_principal_cannot_take_all_buffers() {
    passes(ONE_SERVER, |cluster| {
        cluster.turn_long_data_on();
        let greedy = cluster.begin_stuck_uploads(BUFFERS);
        assert!(cluster.roles(A).metrics().uploads_refused.get() > 0);
        cluster.client_name = "modest";
        let modest = cluster.begin_uploads(1, TWO_PIECES);
        cluster.run(500 * MS);
        let is_served = modest.is_done();
        cluster.finish(greedy.iter().chain([&modest]));
        hold!(is_served, "R-UPLOAD-BUFFER", "another principal had to wait");
        Ok(())
    });
}

#[test]
fn an_upload_that_another_server_has_ordered_yields_its_buffer() {
    passes(THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        let fail_over = |cluster: &mut Testbed| {
            let ids = cluster.new_ids(1);
            cluster.spawn(move |connector| {
                let mut client = connect(connector);
                let results = send_together(&mut client, &ids, TWO_PIECES);
                // The ledger knows the outcomes only while the session lasts.
                ordain_os::poll::pause(Span::secs(1)).unwrap();
                results
            })
        };
        let failing_over: Vec<_> = (0..SHARE).map(|_| fail_over(cluster)).collect();
        // A gets only the second piece, and no probe.
        let is_second_piece = |piece: &SendView<'_>| piece.offset == DATA_MAX;
        cluster.lose(move |datagram| datagram.is_of_server(A) && datagram.has_piece(|piece| !is_second_piece(piece)));
        let began = cluster.now;
        cluster.run_until("the failover", |it| it.roles(A).ledger().last_order().get() == 1 + SHARE as u64);
        cluster.run(10 * MS);
        cluster.heal();
        assert!(cluster.now - began < 900 * MS);
        cluster.send_long(1, TWO_PIECES);
        cluster.finish(&failing_over);
        hold!(cluster.roles(A).metrics().uploads_refused.get() == 0, "R-UPLOAD-BUFFER", "the next upload was refused");
        Ok(())
    });
}

#[test]
fn a_late_retry_sends_its_data_again_after_other_uploads_have_passed() {
    const LEN: usize = 5 * DATA_MAX + 1;
    let setup = Setup { retain_entries: 128, ..setup(&[Some(4 << 20)]) };
    passes(setup, |cluster| {
        cluster.turn_long_data_on();
        let token = cluster.token();
        cluster.send(150);
        cluster.machines[A].is_disk_stalled = true;
        let tx = cluster.new_tx();
        let retry =
            cluster.spawn(move |connector| connect(connector).send_with(token, tx, &[PARTICIPANT], &data_of(tx, LEN)));
        cluster.run(10 * MS);
        let others = cluster.begin_uploads(2 * SHARE, LEN);
        assert!(cluster.join(&others).iter().all(Result::is_ok) && !retry.is_done());
        cluster.machines[A].is_disk_stalled = false;
        cluster.join(&retry).unwrap();
        hold!(cluster.read_data(tx) == data_of(tx, LEN), "R-UPLOAD-BUFFER", "the retry was ordered with other data");
        Ok(())
    });
}

/// A transaction gets a place, and the limit is lowered. After `others` more transactions, a new process repeats it.
fn repeat_under_a_lower_limit(cluster: &mut Testbed, others: usize) -> Result<(), Broken> {
    const LEN: usize = 5 * DATA_MAX;
    cluster.turn_long_data_on();
    let token = cluster.token();
    let send = |cluster: &mut Testbed, tx: TxId| {
        cluster.call(move |connector| connect(connector).send_with(token, tx, &[PARTICIPANT], &data_of(tx, LEN)))
    };
    let tx = cluster.new_tx();
    let place = send(cluster, tx).unwrap().order;
    cluster.roles(A).allow_data(TWO_PIECES);
    cluster.send(others);

    let repeat = send(cluster, tx).map(|place| place.order);
    hold!(repeat.as_ref().ok() == Some(&place), "R-TOO-LONG", "it has a place, but its sender was told {repeat:?}");
    let new_tx = cluster.new_tx();
    let refused = send(cluster, new_tx);
    assert!(matches!(refused, Err(SendError::DataTooLong { len: LEN, max: TWO_PIECES, .. })), "{refused:?}");
    Ok(())
}

#[test]
fn a_repeat_gets_its_place_after_the_limit_was_lowered() {
    needs_rule(RemovedRule::LimitRepeats, "was told", THREE_SERVERS, |cluster| repeat_under_a_lower_limit(cluster, 1));
    let archived = Setup { retain_entries: 128, ..setup(&[Some(4 << 20)]) };
    needs_rule(RemovedRule::LimitRepeats, "was told", archived, |cluster| repeat_under_a_lower_limit(cluster, 400));
}

/// Sends a request that only A would accept, and loses it on its way there.
fn lose_attempt_at_only_willing_server(cluster: &mut Testbed) -> Task<Results> {
    for server in 0..cluster.settings.servers {
        cluster.roles(server).allow_data(if server == A { LONG_DATA_MAX } else { 3_000 });
    }
    let ids = cluster.new_ids(1);
    let upload = cluster.spawn(move |connector| {
        let options = Options { timeout: Span::secs(10), choice: Choice::Server(id(A)), ..Options::default() };
        let mut client = connector.connect(options).unwrap();
        // Let the client finish connecting to A, so that it knows which process gets its attempts.
        for _ in 0..10 {
            client.poll(Span::millis(1)).unwrap();
        }
        send_together(&mut client, &ids, 3_001)
    });
    cluster.lose(|datagram| datagram.is_of_server(A) && datagram.has_piece(|_| true));
    cluster.run_until("the first attempt", |it| !it.lost.is_empty());
    upload
}

#[test]
fn a_request_that_a_majority_finds_too_long_does_not_wait_for_a_dead_server() {
    passes(THREE_SERVERS, |cluster| {
        let upload = lose_attempt_at_only_willing_server(cluster);
        cluster.lose(|datagram| datagram.is_of_server(A));
        cluster.run(SECOND);
        let has_ended = upload.is_done();
        let error = cluster.join(&upload).remove(0).unwrap_err();
        hold!(has_ended, "R-TOO-LONG", "B and C have refused it, but the request waited for its timeout: {error}");
        // A may have admitted the request, which no part of the error may deny.
        let latest = error.into_latest();
        assert!(matches!(latest, SendError::TooLongButUndecided { len: 3_001, max: 3_000, .. }), "{latest:?}");
        assert!(latest.is_undecided() && !latest.may_mend());
        Ok(())
    });
}

#[test]
fn a_paused_server_settles_a_request_that_is_too_long() {
    passes(THREE_SERVERS, |cluster| {
        let upload = lose_attempt_at_only_willing_server(cluster);
        let attempt = std::mem::take(&mut cluster.lost);
        cluster.roles(A).allow_data(3_000);
        cluster.lose(|datagram| datagram.is_of_server(A));
        cluster.run(200 * MS);
        // A wakes up, and finds the request in its socket.
        cluster.heal();
        for datagram in attempt {
            Cluster::send(cluster, datagram.from, datagram.to.address(), &datagram.bytes);
        }
        let results = cluster.join(&upload);
        let is_refused = matches!(results[..], [Err(SendError::DataTooLong { len: 3_001, max: 3_000, .. })]);
        hold!(is_refused, "R-TOO-LONG", "all servers refuse it, but its sender was told {results:?}");
        Ok(())
    });
}

/// A request is lost on its way to A, and is too long for B. Its client cannot reach C. A then responds to clients
/// again, but stays cut off from its peers, so the client goes on avoiding it.
fn lose_attempt_at_cut_off_server(cluster: &mut Testbed) -> Result<(), Broken> {
    let upload = lose_attempt_at_only_willing_server(cluster);
    let is_between_servers = |datagram: &Transit| matches!(datagram.to, Endpoint::ForPeers(..));
    let is_of_client_and_c = move |datagram: &Transit| datagram.is_of_server(C) && !is_between_servers(datagram);
    cluster.lose(move |datagram| datagram.is_of_server(A) || is_of_client_and_c(datagram));
    cluster.run(2 * SECOND);
    assert!(!upload.is_done(), "A may have admitted the request");

    cluster.lose(move |it| (it.is_of_server(A) && is_between_servers(it)) || is_of_client_and_c(it));
    cluster.run(2 * SECOND);
    let has_ended = upload.is_done();
    let error = cluster.join(&upload).remove(0).unwrap_err();
    hold!(has_ended, "R-AWAITED", "A responds, but the request waited for its timeout: {error}");
    // A has refused only the retry, which leaves the first attempt in doubt.
    assert!(error.is_undecided(), "{error:?}");
    Ok(())
}

#[test]
fn a_refused_request_is_retried_at_an_avoided_server_that_may_have_admitted_it() {
    passes(THREE_SERVERS, lose_attempt_at_cut_off_server);
}

fn is_too_long_for_narrow_path(datagram: &Transit) -> bool {
    matches!(datagram.to, Endpoint::ForClients(_)) && datagram.bytes.len() > PAYLOAD_MIN
}

/// Makes four calls in a row over a path that carries only the smallest datagrams. Returns how many attempts each lost.
fn attempts_lost_on_narrow_path(cluster: &mut Testbed, len: usize, options: Options) -> Vec<usize> {
    cluster.turn_long_data_on();
    cluster.lose(is_too_long_for_narrow_path);
    let ids = cluster.new_ids(4);
    let to_send = ids.clone();
    cluster.call(move |connector| {
        let mut client = connector.connect(options).unwrap();
        for tx in to_send {
            client.send(tx, &[PARTICIPANT], &data_of(tx, len)).unwrap();
        }
    });
    let begins = |datagram: &Transit, tx| datagram.has_piece(|piece| piece.request.tx == tx && piece.offset == 0);
    ids.into_iter().map(|tx| cluster.lost.iter().filter(|datagram| begins(datagram, tx)).count()).collect()
}

/// S355. After an outage, each timeout can take a second.
#[test]
fn a_narrow_path_costs_two_attempts_only_once() {
    passes(ONE_SERVER, |cluster| {
        let options = Options { timeout: Span::secs(60), ..Options::default() };
        let lost = attempts_lost_on_narrow_path(cluster, 800, options);
        hold!(lost[0] <= 2 && lost[2..] == [0, 0], "R-UPLOAD", "the calls have lost {lost:?} attempts");
        Ok(())
    });
}

/// Orders short transactions up to this number, and then long ones.
fn order_short_then_long(cluster: &mut Testbed, last_short: usize) {
    cluster.send(last_short);
    cluster.turn_long_data_on();
    cluster.send_long(100, DATA_MAX + 1);
}

fn older_subscriber(cluster: &mut Testbed) -> Result<(), Broken> {
    order_short_then_long(cluster, 3);
    cluster.lose_page_once(3);
    let (end, last) = cluster.call(|connector| {
        let mut subscription = subscribe(&connector.clone().without_long_data(), A, Bookmark::START);
        let end = read_to_end(&mut subscription, Span::secs(5));
        (end, subscription.position().seq.get())
    });
    assert_eq!(cluster.lost.len(), 1);
    hold!(last <= 3, "R-READS-LONG", "it was sent long transactions");
    hold!(last == 3, "R-READS-LONG", "it was refused after transaction {last}");
    assert!(matches!(&end, End::Error(text) if text.contains("more than 1,024 bytes")), "{end:?}");
    assert_eq!(cluster.follow(A, Bookmark::START, Span::secs(1)), End::SilenceAfter(104));
    Ok(())
}

#[test]
fn a_short_subscriber_gets_all_before_a_long_transaction() {
    needs_fix(Fix::WithholdLongData, "was sent long", ONE_SERVER, older_subscriber);
    needs_fix(Fix::RefuseSubscriberOnlyAtLongData, "was refused after", ONE_SERVER, older_subscriber);
}

/// Reads the order until there is an error. Returns that, and the last number before it.
fn read_until_refused(mut reader: Reader) -> (QueryError, u64) {
    let mut next = 1;
    loop {
        match reader.read(Lookup::Order(OrderNo::new(next)), 1_000) {
            Ok((_, page)) => next = page.next,
            Err(error) => return (error, next - 1),
        }
    }
}

#[test]
fn a_short_reader_gets_all_before_a_long_transaction() {
    needs_fix(Fix::RefuseReaderOnlyAtLongData, "was refused after", ONE_SERVER, |cluster| {
        order_short_then_long(cluster, 100);
        cluster.lose_page_once(98);
        let (error, last) = cluster
            .call(|connector| read_until_refused(connector.clone().without_long_data().reader(Span::secs(5)).unwrap()));
        assert!(matches!(error, QueryError::Version { version: VERSION_OF_LONG_DATA, .. }), "{error}");
        hold!(last == 100, "R-READS-LONG", "it was refused after transaction {last}");
        Ok(())
    });
}
