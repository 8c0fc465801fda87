//! The counters of a core.
use crate::protocol::case2::Cause;
use crate::types::Refusal;

/// What is counted. All only ever grow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Requests stamped.
    pub stamped: u64,
    /// Own frames broadcast.
    pub frames_sent: u64,
    /// Datagrams that carried own frames.
    pub frame_datagrams: u64,
    /// Headers broadcast with no frame to ride on.
    pub headers_alone: u64,
    /// Headers sent because their beat had come.
    pub headers_beat: u64,
    /// Frames of others accepted.
    pub frames_accepted: u64,
    /// Frames that were held already.
    pub frame_duplicate: u64,
    /// Frames that came before an earlier one.
    pub frame_early: u64,
    /// Frames there was no room for.
    pub frame_no_room: u64,
    /// Frames of streams that are not known here: not opened yet, or over.
    pub frames_unknown: u64,
    /// Frames past the end of a closed stream.
    pub frames_past_cut: u64,
    /// Frames no protocol-following server sends.
    pub frame_defect: u64,
    /// Headers taken.
    pub headers_taken: u64,
    /// Own frames sent a second time, counted for every peer.
    pub frames_again: u64,
    /// Frames of others sent in their stead, counted for every peer.
    pub frames_relayed: u64,
    /// PULLs sent.
    pub pulls_sent: u64,
    /// Frames sent because they were pulled.
    pub frames_pulled: u64,
    /// ASKs sent.
    pub asks_sent: u64,
    /// Probes of paths sent.
    pub probes_sent: u64,
    /// Datagrams sent in pieces, since they were too large for their path; counted for every peer.
    pub datagrams_cut: u64,
    /// Datagrams of another instance.
    pub other_instance: u64,
    /// Messages that did not parse or are not for this version's rules.
    pub messages_refused: u64,
    /// Requests refused, by [`Refusal::code`].
    pub refused: [u64; Refusal::ALL.len() + 1],
    /// Answers given.
    pub answered: u64,
    /// Retries that found their request under way.
    pub retries_joined: u64,
    /// Configurations entered.
    pub epochs: u64,
    /// Suspicions raised here.
    pub suspicions: u64,
    /// Entries delivered.
    pub completions: u64,
    /// ... of them, those that took longer than D.
    pub over_d: u64,
    /// ... of them, those delivered while the paper's rule could be used.
    pub judged: u64,
    /// ... of these, those it would have ordered before a smaller one was known, by what made that one late.
    pub case2: [u64; Cause::ALL.len()],
    /// The latest that such a smaller one ever was.
    pub case2_late_ns: u64,
    /// Times the cluster clock was set.
    pub clock_steps: u64,
    /// Changes of configuration led from here, every attempt counted.
    pub ballots: u64,
    /// Own entries stamped anew, since their stream was closed before them.
    pub restamped: u64,
    /// Snapshots begun for others.
    pub snapshots_given: u64,
    /// Snapshots taken whole.
    pub snapshots_taken: u64,
    /// Times this process has become another, to begin anew: what it lacked nobody had any more.
    pub given_up: u64,
    /// Provisional answers given: those of `answered` that were not certain then.
    pub provisional: u64,
    /// ... of them, those that were right, and whose client was told so.
    pub confirmed: u64,
    /// ... those whose client was told another answer, or a refusal.
    pub corrected: u64,
    /// Times the certain order was another than foreseen.
    pub misorders: u64,
}
