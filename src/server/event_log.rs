//! Turns the core's events into lines of the log, and into the errors that `ordain status` lists.
//!
//! **Limits**: at most [`ALIKE_MAX`] events of one kind are logged in ten seconds; the rest is counted.
//! **Not here**: the events themselves ([`Event`]), and the periodic reports (`run`).
use std::collections::BTreeMap;

use tracing::{error, info, warn};

use super::assembly::Assembly;
use super::config::as_written;
use super::figures::House;
use super::run::{REPORT_EVERY, ids};
use crate::protocol::machine::{Apart, Event, GaveUp, Step, Waited};
use crate::stats::metrics::{CHANGEABLE, State};
use crate::types::{Epoch, Incarnation, Instance, LocalTime, ServerId, Span};
use crate::wire::PAYLOAD_MIN;
use crate::wire::peer::SettingsMismatch;

/// Most events of one kind logged in ten seconds.
const ALIKE_MAX: u32 = 3;
/// For so long after an instance was lost nothing is said of catching up: a server that tries to is another one each time.
const LOST_FOR: Span = Span::secs(3);

/// How loud an event is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loud {
    Info,
    /// As [`Self::Info`], and kept among the distinct errors: usual, and worth a look if it happens often.
    Kept,
    Warn,
    Error,
}

/// An event as the log reports it.
struct LogLine {
    loud: Loud,
    /// The name of its kind. Repeats are limited for each name.
    kind: &'static str,
    /// The kind and what the event is about, such as `closed.3`. `ordain status` lists one error for each key.
    key: String,
    text: String,
}

impl LogLine {
    fn new(loud: Loud, kind: &'static str, text: String) -> Self {
        Self { loud, kind, key: kind.to_owned(), text }
    }

    fn about(self, subject: impl std::fmt::Display) -> Self {
        Self { key: format!("{}.{subject}", self.key), ..self }
    }

    /// Describes `event`. `shared` has the names of the settings that servers compare.
    fn of(event: Event, shared: &[&'static str]) -> Self {
        use Loud::{Error, Info, Kept, Warn};
        match event {
            Event::Entered { epoch, instance, step } => {
                Self::new(Info, "entered", entered_words(epoch, instance, step))
            }
            Event::NotNamed { instance, standing } => Self::new(Kept, "started_anew", anew_words(instance, standing)),
            Event::GaveUp { why } => Self::new(Warn, "gave_up", gave_up_words(why)),
            Event::PeerNotNamed { server, incarnation, is_second } => {
                let (loud, kind) = if is_second { (Error, "peer_second") } else { (Kept, "peer_started_anew") };
                Self::new(loud, kind, not_named_words(server, incarnation, is_second)).about(server)
            }
            Event::SettingsDiffer { server, index: SettingsMismatch::SECOND, .. } => {
                Self::new(Error, "kept_out", kept_out_words(server))
            }
            Event::SettingsDiffer { server, index, mine, theirs, why } => {
                let text = differ_words(server, index, [mine, theirs], why, shared);
                Self::new(Error, "settings_differ", text).about(server).about(index)
            }
            Event::InForce { limit, value } => Self::new(Info, "in_force", in_force_words(limit, value)),
            Event::Suspected { server, waited } => {
                let text = match waited {
                    Some(_) => format!("server {server} keeps the order waiting{}", of_wait(waited)),
                    // It has no open stream: it was stopped, or left behind before.
                    None => format!("server {server} is not heard; the order does not wait for it"),
                };
                Self::new(Info, "suspected", text).about(server)
            }
            Event::Closed { server, epoch, waited } => {
                let text = format!("server {server} is silent: epoch {epoch} goes on without it{}", of_wait(waited));
                Self::new(Warn, "closed", text).about(server)
            }
            Event::Left { server, epoch } => Self::new(Info, "left", left_words(server, epoch)).about(server),
            Event::Opened { server, epoch } => {
                Self::new(Info, "opened", format!("server {server} is back: epoch {epoch} counts on it")).about(server)
            }
            Event::Lost { instance } => Self::new(Error, "lost", lost_words(instance)),
            Event::OtherInstance { remembered, living } => {
                Self::new(Error, "other_instance", other_instance_words(remembered, living))
            }
            Event::PeerRemembers { server, instance } => {
                Self::new(Warn, "peer_remembers", remembers_words(server, instance)).about(server)
            }
            Event::PathCarries { server, bytes, configured } => {
                let (loud, text) = path_words(server, bytes, configured);
                Self::new(loud, "path", text).about(server)
            }
            Event::IdsForgotten { count } => Self::new(Warn, "ids_forgotten", forgotten_words(count)),
            Event::PeerTooOld { server } => Self::new(Error, "too_old", too_old_words(server)).about(server),
            Event::PeerDefect { server } => Self::new(Error, "peer_defect", defect_words(server)).about(server),
        }
    }
}

/// Logs a server's events, and limits repeated ones of one kind.
#[derive(Default)]
pub(super) struct EventLog {
    since: LocalTime,
    count: BTreeMap<&'static str, u32>,
    /// The instance that was told to be lost: whatever is found later, it is the same trouble.
    lost: Instance,
    /// When it was lost last.
    lost_at: LocalTime,
}

impl EventLog {
    /// Logs the events that wait.
    pub(super) fn look(&mut self, server: &mut Assembly, now: LocalTime) {
        let Assembly { events, shared, figures, counts, .. } = server;
        if counts.order.look(|order| order.state.get() == State::Lost.number()) {
            self.lost_at = now;
        }
        events.pop_batch(64, |event| {
            let is_moot = |event: &Event| now.since(self.lost_at) < LOST_FOR && is_about_catching_up(event);
            if let Some(event) = event.take().filter(|event| !is_moot(event)) {
                self.tell(event, shared, figures, now);
            }
        });
    }

    /// Logs an event, unless many like it were; keeps it among the distinct errors, if it is one.
    fn tell(&mut self, event: Event, shared: &[&'static str], figures: &mut House, now: LocalTime) {
        if let Event::Entered { epoch, step: Some(step), .. } = event {
            figures.changed(epoch, step);
        }
        let LogLine { loud, kind, key, text } = LogLine::of(event, shared);
        if loud != Loud::Info {
            figures.note(&key, &text);
        }
        let is_known =
            matches!(event, Event::Lost { instance } if std::mem::replace(&mut self.lost, instance) == instance);
        if is_known || !self.admits(kind, now) {
            return;
        }
        match loud {
            Loud::Info | Loud::Kept => info!("{text}"),
            Loud::Warn => warn!("{text}"),
            Loud::Error => error!("{text}"),
        }
    }

    fn admits(&mut self, kind: &'static str, now: LocalTime) -> bool {
        if now.since(self.since) >= REPORT_EVERY {
            let suppressed: u32 = self.count.values().map(|count| count.saturating_sub(ALIKE_MAX)).sum();
            if suppressed > 0 {
                info!(suppressed, "events like those above");
            }
            (self.since, self.count) = (now, BTreeMap::new());
        }
        let count = self.count.entry(kind).or_default();
        *count += 1;
        *count <= ALIKE_MAX
    }
}

/// Whether an event only says that a server has something to catch up with: in a lost instance there is nothing.
const fn is_about_catching_up(event: &Event) -> bool {
    matches!(event, Event::NotNamed { .. } | Event::GaveUp { .. } | Event::PeerNotNamed { is_second: false, .. })
        && !matches!(event, Event::GaveUp { why: GaveUp::Restored { .. } })
}

/// How long somebody was waited for, in a message's brackets; nothing if it was not.
fn of_wait(waited: Option<Waited>) -> String {
    let us = |span: Span| span.get() / 1_000;
    waited.map_or_else(String::new, |Waited { waited, bound, silent }| {
        let what = if silent { "unheard" } else { "not promised" };
        format!(" ({what} for {} us, allowed are {} us)", us(waited), us(bound))
    })
}

/// What is said when a configuration is entered: of a later one than the first, what it was for.
fn entered_words(epoch: Epoch, instance: Instance, step: Option<Step>) -> String {
    let why = step.map_or_else(String::new, |Step { reason, blocked }| {
        format!(" ({}; an entry had waited for {} us)", reason.name(), blocked.get() / 1_000)
    });
    format!("entered epoch {epoch} of instance {instance}{why}")
}

/// What is said when a server was asked to stop, and did.
fn left_words(server: ServerId, epoch: Epoch) -> String {
    format!("server {server} has left in good order: epoch {epoch} goes on without it")
}

/// What is said when an instance is lost.
fn lost_words(instance: Instance) -> String {
    format!(
        "instance {instance} is lost: more servers have lost their memory than it can do without, so nothing is ordered any \
         more. Numbers start again from 1 only when you say so: stop all servers, run \
         `ordain new-instance --config FILE --id N --yes {instance}` for each, and start them"
    )
}

/// What is said when another instance lives than the one this server belongs to.
fn other_instance_words(remembered: Instance, living: Instance) -> String {
    format!(
        "this server belongs to instance {remembered}, and the other servers to {living}: it joins neither. To give the old \
         one up here: stop this server, run `ordain new-instance --config FILE --id N --yes {remembered}`, start it"
    )
}

/// What is said of a peer's process that has no place.
fn not_named_words(server: ServerId, incarnation: Incarnation, is_second: bool) -> String {
    if is_second {
        format!(
            "a second process ({incarnation}) says that it is server {server}, which is alive: it is kept out. Look for another \
             host with the id {server}, or with a copy of this cluster's configuration and key"
        )
    } else {
        format!(
            "server {server} was started anew (as {incarnation}): it takes the order from the other servers, and counts again \
             after that"
        )
    }
}

/// What is said when a setting that must be the same everywhere is not: here, and there.
fn differ_words(server: ServerId, index: u8, [mine, theirs]: [u64; 2], why: Apart, shared: &[&'static str]) -> String {
    let (name, [mine, theirs]) = match index {
        SettingsMismatch::SERVERS => ("the number of servers", [mine, theirs].map(|count| count.to_string())),
        SettingsMismatch::VACANT => {
            let list = |bits| if bits == 0 { "empty".to_owned() } else { ids(bits).join(", ") };
            ("the list of vacant places", [mine, theirs].map(list))
        }
        _ => {
            let name = shared.get(usize::from(index)).copied().unwrap_or("an unknown setting");
            (name, [mine, theirs].map(|value| as_written(name, value)))
        }
    };
    let mend = match why {
        Apart::Always => "use one file",
        Apart::Forming => {
            "a cluster begins with one file; once it runs, that setting can be changed on one server after the other"
        }
        Apart::Older => {
            "use one file until every server runs this version; from then on, that setting can be changed on one server \
             after the other"
        }
    };
    format!("server {server} is configured differently: {name} is {mine} here and {theirs} there; {mend}")
}

/// What is said when a limit of the ledger has changed.
fn in_force_words(limit: usize, value: u64) -> String {
    let key = CHANGEABLE.get(limit).copied().unwrap_or("a limit");
    format!("{key} = {} is in force from now on, at all servers", as_written(key, value))
}

fn forgotten_words(count: u64) -> String {
    format!("{count} idle participants were forgotten (ledger.participant_ttl): their sequences begin at 1 again")
}

fn too_old_words(server: ServerId) -> String {
    format!(
        "server {server} is kept out: its version has no quota of participant ids; upgrade it, or first run all servers \
         with ledger.participants_share = 100"
    )
}

/// What a second process of a living server says of itself.
fn kept_out_words(by: ServerId) -> String {
    format!(
        "server {by} keeps this process out: another one is the server with this id, and lives. Give this host an id of its own, \
         or a key and a configuration of its own if it is of another cluster"
    )
}

/// What is said when this process could not go on from what it had.
fn gave_up_words(why: GaveUp) -> String {
    let why = match why {
        GaveUp::Replaced => "the others have gone on without it, and closed its place".to_owned(),
        GaveUp::Gone { stream, frame } => {
            format!("nobody has frame {frame} of stream {stream} any more, which it lacks")
        }
        GaveUp::Outrun { epoch } => format!("the others are at epoch {epoch}, and keep no way there from its own"),
        GaveUp::NoRoom { epoch } => {
            format!("the frames it needs for epoch {epoch}, where the others are, find no room")
        }
        GaveUp::Overtaken => "the snapshot it took was overtaken by new entries".to_owned(),
        GaveUp::Unanswered => "the server that gave it a snapshot fell silent".to_owned(),
        GaveUp::Refused => "the snapshot it took contradicts itself".to_owned(),
        GaveUp::Restored { witness: None } => {
            "its virtual machine was restored from a snapshot, as the hypervisor says".to_owned()
        }
        GaveUp::Restored { witness: Some(server) } => format!(
            "server {server} has heard more from this process than it remembers, so its virtual machine was restored or copied"
        ),
        GaveUp::Unused => "too few servers are left of an instance in which nothing was ordered".to_owned(),
        GaveUp::NoMemory { bytes } => format!(
            "the other servers keep more than it has memory for, by {} MiB: make room on this host, or lower \
             ledger.retain_entries on all servers",
            bytes.div_ceil(1 << 20)
        ),
    };
    format!("this process begins anew, with a snapshot: {why}")
}

/// What is said of a path that carries another size than before.
fn path_words(server: ServerId, bytes: usize, configured: usize) -> (Loud, String) {
    if bytes >= configured {
        let text = format!(
            "the path to server {server} carries datagrams of {configured} bytes again, as `wire.payload` has them"
        );
        return (Loud::Info, text);
    }
    let mend = if bytes < PAYLOAD_MIN {
        format!("raise the MTU of that path, for it carries less than any `wire.payload` ({PAYLOAD_MIN} at least)")
    } else {
        format!("raise the MTU of that path, or write payload = {bytes} below [wire] in the servers' ordain.toml")
    };
    let text = format!(
        "the path to server {server} carries datagrams of {bytes} bytes at most, and `wire.payload` is {configured}: larger ones \
         vanish there. The order goes on with smaller ones, which cost more processor time. To mend it, {mend}"
    );
    (Loud::Warn, text)
}

fn remembers_words(server: ServerId, instance: Instance) -> String {
    format!(
        "server {server} belongs to instance {instance} and helps to form no other: if that is lost, stop server {server}, run \
         `ordain new-instance --config FILE --id {server} --yes {instance}`, and start it"
    )
}

fn anew_words(instance: Instance, standing: Incarnation) -> String {
    format!(
        "this process remembers nothing of instance {instance}, in which another life of this server ({standing}) had its \
         place: it takes the order from the other servers, and answers requests after that"
    )
}

fn defect_words(server: ServerId) -> String {
    format!(
        "server {server} said what no server following the protocol says: that is left out of account; look at \
         its log"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_of_one_kind_hide_no_other_kind_and_are_logged_again_later() {
        let (server, incarnation) = (ServerId::default(), Incarnation::new(1));
        let [anew, second] =
            [false, true].map(|is_second| LogLine::of(Event::PeerNotNamed { server, incarnation, is_second }, &[]));
        assert_eq!([anew.key, second.key], ["peer_started_anew.1", "peer_second.1"]);
        let (mut log, now) = (EventLog::default(), LocalTime::default());
        assert_eq!([(); 4].map(|()| log.admits(anew.kind, now)), [true, true, true, false]);
        assert!(log.admits(second.kind, now) && log.admits(anew.kind, now.plus(REPORT_EVERY)));
    }
}
