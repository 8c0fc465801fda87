//! Progress: once the links settle, a connected majority ends the change under the product's rule of who leads.
//!
//! Servers work in rounds, and their failure detectors tell the truth. A timer of the majority expires only when nothing
//! else happens. That of a member which no majority can follow expires in every round.
use std::collections::HashSet;

use ordain_types::{SERVERS_MAX, ServerId, ServerSet};

use super::server::{Bounds, Id, Input, Quick, Restart, Role, Table};
use crate::epoch_change::leader::{Outlook, Turn};

/// Enough for several ballots in a row.
const ROUNDS_MAX: usize = 40;

type Servers = [Id; SERVERS_MAX];

#[derive(Clone, Copy, Debug)]
struct Links {
    /// The majority.
    sound: ServerSet,
    /// By server: whom it hears.
    hears: [ServerSet; SERVERS_MAX],
    /// These hear and are heard, but are stuck in an earlier epoch.
    behind: ServerSet,
}

#[derive(Default)]
pub(super) struct Progress {
    links: Vec<Links>,
    checked: HashSet<Servers, Quick>,
    /// The states from which a run over the links with this index has ended well.
    known_to_end: HashSet<(usize, Servers), Quick>,
}

impl Progress {
    /// If a majority is stuck, describes it.
    pub(super) fn check(&mut self, table: &mut Table, mut servers: Servers) -> Result<(), String> {
        // Any run may begin with a sync at every server, which makes many states the same.
        for me in table.bounds.all() {
            step(table, &mut servers, me, Input::Sync);
        }
        if !self.checked.insert(servers) {
            return Ok(());
        }
        if self.links.is_empty() {
            self.links = all_links(table.bounds);
        }
        // A bare majority with an heir rightly waits for ever if its journal may be set back (R-ONE-MORE).
        let is_voter = |role| role == Role::Member || (role == Role::Heir && table.bounds.restart != Restart::SetBack);
        let voters = table.bounds.all().filter(|me| is_voter(table.server(servers[me.index()]).role));
        for (links_index, links) in self.links.iter().enumerate().filter(|(_, links)| voters.contains_all(links.sound))
        {
            let mut servers = servers;
            let mut visited = Vec::new();
            let mut timeouts = 0;
            while !links.has_ended(table, &servers) && !self.known_to_end.contains(&(links_index, servers)) {
                let before = servers;
                links.round(table, &mut servers);
                visited.push((links_index, servers));
                let mut is_at_rest = false;
                if servers == before {
                    // Nothing else happens, so a timer expires, if any server has one.
                    is_at_rest = !links.time_out(table, &mut servers, &mut timeouts);
                }
                if is_at_rest && links.needs_no_change(table, &servers) {
                    break;
                } else if is_at_rest || visited.len() > ROUNDS_MAX {
                    let state = |me: ServerId| table.server(servers[me.index()]).change.to_string();
                    return Err(format!(
                        "{links:?} {:#?}",
                        table.bounds.all().into_iter().map(state).collect::<Vec<_>>()
                    ));
                }
            }
            self.known_to_end.extend(visited);
        }
        Ok(())
    }
}

/// Every majority, with each way in which the others may be linked to it. Of three servers, those are all ways. Of five,
/// the two others are both dead, deaf, mute or whole, or are linked only to the first or last server of the majority.
fn all_links(bounds: Bounds) -> Vec<Links> {
    let all = bounds.all();
    let mut found = Vec::new();
    for sound in (0..=all.bits()).map(ServerSet::from_bits).filter(|set| set.len() == bounds.servers / 2 + 1) {
        let ends = [sound.into_iter().min(), sound.into_iter().max()].map(|end| end.into_iter().collect());
        let choices = [ServerSet::EMPTY, ends[0], ends[1], sound];
        let others = all - sound;
        // The servers outside the majority hear those in `heard`, and are heard by those in `hearers`.
        let link = |heard: ServerSet, hearers: ServerSet, behind| {
            let mut hears = [ServerSet::EMPTY; SERVERS_MAX];
            for me in sound {
                let audible = if hearers.contains(me) { sound | others } else { sound };
                hears[me.index()] = audible.without(me);
            }
            for me in others {
                hears[me.index()] = heard;
            }
            Links { sound, hears, behind }
        };
        for hearers in &choices[1..] {
            found.extend(choices.map(|heard| link(heard, *hearers, ServerSet::EMPTY)));
        }
        // What they hear does not matter if nobody hears them.
        found.extend([link(ServerSet::EMPTY, ServerSet::EMPTY, ServerSet::EMPTY), link(sound, sound, others)]);
    }
    found
}

impl Links {
    fn hears(&self, me: ServerId, peer: ServerId) -> bool {
        self.hears[me.index()].contains(peer)
    }

    fn both_ways(&self, me: ServerId) -> ServerSet {
        self.hears[me.index()].filter(|peer| self.hears(peer, me))
    }

    fn has_ended(&self, table: &Table, servers: &Servers) -> bool {
        self.sound.into_iter().all(|me| table.server(servers[me.index()]).installed.is_some())
    }

    /// The majority acknowledges, and the promises of all writers reach it.
    fn needs_no_change(&self, table: &Table, servers: &Servers) -> bool {
        table.bounds.all().into_iter().all(|me| {
            let server = table.server(servers[me.index()]);
            let is_heard = |by| self.hears(by, me);
            let acknowledges = server.change.promised() == 0 && server.installed.is_none();
            let promises = server.role == Role::Member && self.sound.into_iter().any(is_heard);
            (promises || self.behind.contains(me)) && (acknowledges || !self.sound.contains(me))
        })
    }

    /// Each server that is not behind receives from the peers that it hears, takes a turn, and syncs.
    fn round(&self, table: &mut Table, servers: &mut Servers) {
        let bounds = table.bounds;
        for me in bounds.all() - self.behind {
            for peer in self.hears[me.index()] - self.behind {
                // Frames and configurations come on request.
                let source = table.server(servers[peer.index()]);
                let can_ask = self.hears(peer, me);
                let is_sent = source.installed.is_none() || can_ask;
                let has_frame = source.has_frame && can_ask;
                if has_frame {
                    step(table, servers, me, Input::Frame);
                }
                let Some(sent) = table.sent(servers[peer.index()]) else { continue };
                if !is_sent || !sent.to.contains(me) {
                    continue;
                }
                let refuses = step(table, servers, me, Input::Receive(sent.at));
                if refuses && can_ask {
                    step(table, servers, peer, Input::Refused(table.server(servers[me.index()]).change.promised()));
                }
            }
            step(table, servers, me, Input::Turn);
            let is_member = table.server(servers[me.index()]).role == Role::Member;
            // As the worst case, a member that no majority can follow times out in every round.
            let is_hasty = is_member && self.both_ways(me).len() < bounds.servers / 2;
            match self.turn(table, servers, me) {
                Turn::Follow(first) => {
                    step(table, servers, me, Input::Follow(first));
                }
                Turn::Wait => {}
                turn => {
                    let is_first = matches!(turn, Turn::TakeOverNow | Turn::Begin { servers_ahead: 0, .. });
                    if is_first || is_hasty {
                        step(table, servers, me, Input::Lead(0));
                    }
                }
            }
            step(table, servers, me, Input::Sync);
        }
    }

    /// The timer of the next server of the majority expires. Returns false if none has one.
    fn time_out(&self, table: &mut Table, servers: &mut Servers, timeouts: &mut usize) -> bool {
        let waiting = self.sound.filter(|me| self.turn(table, servers, me).is_in_line());
        let Some(me) = waiting.into_iter().cycle().nth(*timeouts) else { return false };
        step(table, servers, me, Input::Lead(0));
        *timeouts += 1;
        true
    }

    /// What the product's rule of who leads tells `me` to do, if each member suspects all but the members it hears.
    fn turn(&self, table: &Table, servers: &Servers, me: ServerId) -> Turn {
        let bounds = table.bounds;
        let server = table.server(servers[me.index()]);
        if !server.votes(bounds) || server.change.decided().is_some() {
            return Turn::Wait;
        }
        let with_role = |role| bounds.all().filter(|peer| table.server(servers[peer.index()]).role == role);
        let voter = server.voter(bounds);
        let members = with_role(Role::Member);
        let heard = self.hears[me.index()];
        let mut suspects = [ServerSet::EMPTY; SERVERS_MAX];
        for accuser in (heard.with(me) & members) - self.behind {
            suspects[accuser.index()] = bounds.all().without(accuser) - (self.hears[accuser.index()] & members);
        }
        let outlook = Outlook {
            voter,
            promised: server.change.promised_here(voter.quorum),
            highest: server.change.highest_ballot(),
            is_requested: false,
            heard: heard & (members | self.behind),
            heard_by: if voter.is_heir { heard } else { self.both_ways(me) },
            heirs: (heard & with_role(Role::Heir)) - self.behind,
            behind: self.behind,
            no_vote: ServerSet::EMPTY,
            writers: bounds.all(),
            aside: ServerSet::EMPTY,
            suspects,
        };
        outlook.turn()
    }
}

/// Returns whether the server replies with REFUSE.
fn step(table: &mut Table, servers: &mut Servers, me: ServerId, input: Input) -> bool {
    let (next, refuses) = table.step(servers[me.index()], input);
    servers[me.index()] = next;
    refuses
}
