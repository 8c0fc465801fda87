//! The ordering protocol, pure: messages and time in, messages and timers out.
//!
//! # Words
//! A *server* is a place in the cluster's configuration file; its process is an *incarnation*: a number drawn anew at every
//! start, since a process that restarts remembers nothing. Each member writes one *stream* of numbered *frames* of *entries*;
//! what a server holds of a stream is its length, without gaps. A *header* rides on datagrams: a *promise* (nothing at or
//! below this time stamp follows frame `last` of my stream) and *acknowledgements* (how long I hold every open stream). A
//! *configuration* says which incarnation fills each place, which streams are open, and where a closed one ends (its *cut*);
//! each has the number of its *epoch*. A *member* is named by the configuration it has entered; a *learner* follows, and
//! votes for nothing. A stream's *base* is what whoever enters must hold of it. A majority is one of all n places, whoever is
//! down. An entry is *decided* if its stream is closed, if it is within a base, or if a majority acknowledged it in the epoch
//! entered.
//!
//! # The rules
//! | rule | what it says | where |
//! |---|---|---|
//! | R-STAMP | An entry's time stamp is above all that this server has stamped, accepted or promised, and not below its clock, as far as that is not ahead of the others'; it is appended to the own open stream, and its frame goes to all. All requests of one round share a frame. | `normal`, [`hlc`] |
//! | R-PROMISE | A header promises, for the own stream up to its last frame, the larger of the clock and all that was stamped or promised before; whoever promised stamps above it. | `speak` |
//! | R-ACCEPT | A frame is held only if its stream is open, or closed with the frame not past the cut; if it is the next one (what comes early waits); and if its time stamps rise above what is held. The own clock is raised to it. | `normal`, [`stream`] |
//! | R-ACK | A member acknowledges what it holds without a gap; once it has promised a ballot it acknowledges nothing more in that epoch, and only repeats what it had. | `normal`, [`acks`] |
//! | R-QUIET | While all servers consent, a member acknowledges a frame at once only to its author, and to the others within a beat. An author whose entry is late withdraws its consent. | `quiet` |
//! | R-TAKE | Acknowledgements count only in the epoch, and of the incarnations, of the receiver's configuration. A promise counts only for the very stream it was made for, and once that stream is held up to the frame it names. | `normal`, [`stream`] |
//! | R-DELIVER | The smallest undelivered entry by (time stamp, server) is delivered once every open stream has promised past it and it is decided; never while a closed stream lacks a frame below its cut. What the decided next configuration builds on is decided. | [`merge`] |
//! | R-PROVISIONAL | Only with `insurance.mode = "deadline"`: when the clock shows an entry's time stamp + D and the clocks' error, it is decided, and all smaller ones known here have their places, then it is answered provisionally, as if nothing smaller could come any more. | `provisional` |
//! | R-CONFIRM | Every entry that was answered so is delivered by R-DELIVER at the same server. If it has just the place foreseen, its client is told so; else all who were told wrongly are told the true answer, as it is delivered. | `provisional`, [`merge`] |
//! | R-SUSPECT | A server is suspected when an entry waits for its promise for longer than D and the clocks' error, or when it was not heard for that long or four beats. One server's suspicion does nothing. | [`epoch`] (`suspect`), [`bound`] |
//! | R-FENCE | When a majority suspects the writer of an open stream, or a member asks (PREPARE), a member promises the ballot, acknowledges nothing more in this epoch, and only then reports what it holds. A lower ballot is refused. | [`epoch`] (`fence`) |
//! | R-CHOOSE | With the reports of a majority the ballot's owner carries on the value of the highest ballot among them; if there is none, bases and cuts are the largest lengths reported, and a new stream begins above every time stamp that any reporter ever accepted. Who is admitted gets a new stream, and its predecessor's is closed. | [`epoch`] ([`epoch::choose`]) |
//! | R-PROPOSE | The owner proposes a value (ACCEPT) only once it holds every base in it. | [`epoch`] (`agree`) |
//! | R-AGREE | A member accepts a proposal only if its ballot is not below the one promised, and once it holds every base. | [`epoch`] (`agree`) |
//! | R-LEARN | What a majority accepted under one ballot is the next configuration; so is one that somebody has entered. | [`epoch`] (`agree`) |
//! | R-ENTER | The next configuration is entered once every base in it is held. Frames past a cut are dropped for good; what this server had there is stamped anew. Streams that stay open go on as they are. | [`epoch`] (`enter`) |
//! | R-JUMP | No configuration is skipped: who lags by more than are kept, or lacks what all others have dropped (GONE), gives itself up and begins anew. | [`epoch`], `join` |
//! | R-REMOVED | Who learns that another incarnation has its place gives itself up. | `join` |
//! | R-SNAP | A snapshot is taken only by who holds nothing, and whole: configuration, clock, streams with what is delivered of each, ledger with sessions, all of one moment. Its taker is a learner, and delivers nothing before it has all. | `join`, [`ledger`] |
//! | R-FRESH | A server takes a peer's datagram only if it is addressed to it, its sender has answered a question of this process and was heard ever since, and its mark is later than that answer's and was not taken before. | [`fresh`] |
//! | R-RESTORED | A process gives itself up, and draws new randomness, when a peer has heard more from it than it remembers, or its virtual machine was restored. | [`fresh`], `join` |
//! | R-LIMITS | What the ledger keeps and refuses follows from the limits in force, never from how a server is configured. An entry puts new ones in force, once every member offers them. | `offers`, [`ledger`] |
//! | R-FINISHED | A stream exists only by a configuration; no frame creates one, so one that is over is not begun again. | `normal`, [`epoch`] |
//! | R-DISCARD | A frame is dropped once delivered here and held by all; if memory runs short, by all that can be waited for; if there is none left, by a majority of these. What is not delivered here is never dropped. | [`stream`] |
//!
//! What delivery then does (numbers, retries, histories) is said by [`ledger`]; how an instance begins, by [`genesis`]; when
//! numbers may not begin anew, by `lost`. The scenarios (S1 ..) and invariants (I1 ..) named in the code are listed in the
//! documentation of the simulator (`sim`).
//!
//! # The map of this room
//! | file | what is there |
//! |---|---|
//! | [`machine`] | one server's core: what goes in, what comes out, its counters |
//! | `admit`, `speech` | which requests are taken; what the members speak beyond wire version 1 |
//! | `offers` | settings that servers tell each other, and how the limits in force change |
//! | `idle` | when idle participants are forgotten, if that is switched on |
//! | `normal`, [`stream`], [`store`], [`acks`], [`hlc`], [`inflight`] | the normal path: streams, what is held of them and by whom, the clock, who waits for an answer |
//! | `streams`, `peer` | all streams of a server, by row, and the frame that it writes; what it knows of each peer |
//! | `speak`, `broadcast` | when a server broadcasts, and what it last broadcast |
//! | [`fresh`], [`addresses`] | in front of the core: which datagrams reach it, and where its peers are |
//! | `quiet` | when a header goes to the author of a frame alone |
//! | [`merge`] | delivery |
//! | `provisional`, `answer` | answers before delivery, and what becomes of them; what an answer is read from |
//! | [`path`], `paths`, `pieces` | how large a datagram each path carries; what is larger goes in pieces |
//! | [`repair`], `copies` | what is missing is pulled and asked for; what may be missing elsewhere is sent again or relayed |
//! | [`config`], [`epoch`] | what a configuration is, and the step to the next: suspicion, ballots, choice, entering |
//! | [`bound`], `measure` | D from measured delays |
//! | [`case2`] | what the paper's rule would have got wrong |
//! | [`genesis`], `join`, `lost` | how an instance begins, how a process that remembers nothing joins it, when it is lost |
//! | [`ledger`] | numbers, sessions, records, pages, snapshots |
//! | [`plant`] | rules removed, in test builds only |
//!
//! **Why pure.** No sockets, threads, clocks or randomness of its own, no std: every run can be replayed from a seed,
//! and the same code runs under the engine and under the simulator.

pub mod acks;
pub mod addresses;
mod admit;
mod answer;
pub mod bound;
mod broadcast;
pub mod case2;
pub mod config;
mod copies;
pub mod epoch;
pub mod fresh;
pub mod genesis;
pub mod hlc;
mod idle;
pub mod inflight;
mod join;
pub mod ledger;
mod lost;
pub mod machine;
mod measure;
pub mod merge;
mod normal;
mod offers;
pub mod path;
mod paths;
mod peer;
mod pieces;
pub mod plant;
mod provisional;
mod quiet;
pub mod repair;
mod speak;
mod speech;
pub mod store;
pub mod stream;
mod streams;

// Programs also name the shared types by this path.
pub use crate::types::*;
