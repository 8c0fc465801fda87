//! The counters of a core, declared once.
//!
//! Each row of the table becomes a field of [`Counters`] and a metric of the block `order` (`stats::metrics`), with its
//! comment as the metric's help.
//! **Why a macro.** The core counts in plain numbers and knows no stats file, so it lends its table to the code that does.
use crate::protocol::case2::Cause;
use crate::types::Refusal;

/// Calls the macro `$user` with the tokens `$before`, followed by `and { the table }`.
macro_rules! with_counters {
    ($user:ident $($before:tt)*) => { $user! { $($before)* and {
        /// Requests stamped.
        stamped: Counter, "";
        /// Own frames broadcast.
        frames_sent: Counter, "";
        /// Datagrams that carried own frames.
        frame_datagrams: Counter, "";
        /// Headers broadcast with no frame to ride on.
        headers_alone: Counter, "";
        /// Headers sent only to the author of the frame that they acknowledge, at light load.
        headers_to_author: Counter, "";
        /// Headers broadcast at the beat.
        headers_beat: Counter, "";
        /// Frames of others accepted.
        frames_accepted: Counter, "";
        /// Frames held already.
        frame_duplicate: Counter, "";
        /// Frames that came before an earlier one.
        frame_early: Counter, "";
        /// Frames there was no room for.
        frame_no_room: Counter, "";
        /// Frames of streams not known here: not opened yet, or over.
        frames_unknown: Counter, "";
        /// Frames past the end of a closed stream.
        frames_past_cut: Counter, "";
        /// Frames no protocol-following server sends.
        frame_defect: Counter, "";
        /// Headers taken.
        headers_taken: Counter, "";
        /// Own frames sent a second time, to peers that had not acknowledged them in time; counted for every peer.
        frames_again: Counter, "";
        /// Frames of others sent in their stead; counted for every peer.
        frames_relayed: Counter, "";
        /// PULLs sent.
        pulls_sent: Counter, "";
        /// Frames sent because they were pulled.
        frames_pulled: Counter, "";
        /// ASKs sent.
        asks_sent: Counter, "";
        /// Probes sent, which find out how large a datagram each path carries.
        probes_sent: Counter, "";
        /// Datagrams sent in pieces, since they were too large for their path; counted for every peer.
        datagrams_cut: Counter, "";
        /// Datagrams of another instance.
        other_instance: Counter, "";
        /// Messages that did not parse, or belong to rules this version has not.
        messages_refused: Counter, "";
        /// Answers given.
        answered: Counter, "";
        /// Retries that found their request under way.
        retries_joined: Counter, "";
        /// Configurations entered.
        epochs: Counter, "";
        /// Suspicions raised here: a server kept the order waiting for longer than D.
        suspicions: Counter, "";
        /// Entries delivered here.
        completions: Counter, "";
        /// ... of them, those that took longer than D: the deadline would have passed them by.
        over_d: Counter, "";
        /// ... of them, those delivered while the paper's rule (order at ts + D + eps) could be used: its clock trusted, D known.
        judged: Counter, "";
        /// ... of these, those that rule would have ordered before a smaller one was known here (Case 2), by what made that late.
        case2: Counter of CAUSES, "";
        /// The latest that such a smaller one ever was known after that.
        case2_late_ns: Gauge, "ns";
        /// Times cluster time was seen to step here, while it was not trusted.
        clock_steps: Counter, "";
        /// Changes of configuration led from here, every attempt counted.
        ballots: Counter, "";
        /// Own entries stamped anew, since their stream was closed before them.
        restamped: Counter, "";
        /// Idle participants that the ledger forgot because ids ran short.
        ids_forgotten: Counter, "";
        /// Snapshots begun for servers that remember nothing.
        snapshots_given: Counter, "";
        /// Snapshots taken whole here.
        snapshots_taken: Counter, "";
        /// Times this process began anew, since what it lacked nobody had any more.
        given_up: Counter, "";
        /// Provisional answers given.
        provisional: Counter, "";
        /// ... of them, those that were right, and whose client was told so.
        confirmed: Counter, "";
        /// ... those whose client was told another answer, or a refusal.
        corrected: Counter, "";
        /// Times the certain order was another than the one foreseen.
        misorders: Counter, "";
        /// Requests refused by the core, by reason.
        refused: Counter of REFUSALS, "";
    } } };
}
pub(crate) use with_counters;

macro_rules! declare {
    (and { $($(#[$help:meta])+ $name:ident: $cell:ident $(of $elements:ident)?, $unit:literal;)* }) => {
        /// What is counted. All only ever grow.
        #[derive(Clone, Copy, Debug, Default)]
        pub struct Counters {
            $($(#[$help])+ pub $name: declare!(@type $($elements)?),)*
        }
    };
    (@type) => { u64 };
    (@type $elements:ident) => { [u64; $elements.len()] };
}

self::with_counters!(declare);

/// The words of refusals, by code less one.
pub(crate) const REFUSALS: [&str; Refusal::ALL.len()] = {
    let mut names = [""; Refusal::ALL.len()];
    let mut at = 0;
    while at < names.len() {
        names[at] = Refusal::ALL[at].name();
        assert!(Refusal::ALL[at].code() as usize == at + 1, "refusals are numbered from 1");
        at += 1;
    }
    names
};

/// The words of what makes an entry late, by number.
pub(crate) const CAUSES: [&str; Cause::ALL.len()] = {
    let mut names = [""; Cause::ALL.len()];
    let mut at = 0;
    while at < names.len() {
        names[at] = Cause::ALL[at].name();
        at += 1;
    }
    names
};
