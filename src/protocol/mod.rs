//! The ordering protocol as a pure state machine: it takes messages and time, and produces messages and timers.
//!
//! # Words
//! - A *server* is a place in the cluster's configuration file. Each run of its process is an *incarnation*, identified
//!   by a new random number, because a restarted process remembers nothing.
//! - Each member writes one *stream* of numbered *frames* of *entries*. A stream's length at a server is the number of
//!   frames that the server holds without a gap.
//! - Datagrams carry a *header* with a *promise* (no entry at or below this time stamp follows frame `last` of the
//!   sender's stream) and *acknowledgements* (the length of every open stream at the sender).
//! - A *configuration* says which incarnation fills each place, which streams are open, and where each closed stream
//!   ends (its *cut*). Its number is the *epoch*.
//! - A *member* is a process that is named in the configuration it has entered. A *learner* follows the order but does
//!   not vote.
//! - A stream's *base* is the length that a server must hold before it enters the configuration.
//! - A majority always means a majority of all n places, including those that are down.
//! - An entry is *decided* if its stream is closed, if it is within a base, or if a majority acknowledged it in the
//!   current epoch.
//!
//! # The rules
//! | rule | what it says | where |
//! |---|---|---|
//! | R-STAMP | A server stamps an entry above every time stamp that it has given, accepted or promised, and not below its clock (capped if that runs ahead of the other clocks). It appends the entry to its open stream and broadcasts the frame. All requests of one round share a frame. | `normal`, [`replication::hlc`] |
//! | R-PROMISE | A header promises that no later frame of its sender's stream has a time stamp at or below a value. That value is the maximum of the sender's clock and all its earlier time stamps and promises. | `speak` |
//! | R-ACCEPT | A server stores a frame only if the stream is open, or closed with the frame not past the cut; the frame is the next one (early frames wait); and its time stamps are above those already held. The server raises its logical clock to the frame's time stamp. | `normal`, [`log::stream`] |
//! | R-ACK | A member acknowledges the frames that it holds without a gap. Once it has promised a ballot, it only repeats its earlier acknowledgements for the rest of the epoch. | `normal`, [`replication::acks`] |
//! | R-QUIET | While all servers consent, a member acknowledges a frame at once only to its author, and to the others within a beat. An author whose entry is late withdraws its consent. | `quiet` |
//! | R-TAKE | An acknowledgement counts only if its epoch and incarnation match the receiver's configuration. A promise counts only for the stream it was made for, and only once the receiver holds that stream up to the frame the promise names. | `normal`, [`log::stream`] |
//! | R-DELIVER | The smallest undelivered entry by (time stamp, server) is delivered once it is decided and every open stream has promised past it, but never while a closed stream lacks a frame below its cut. Once the next configuration is decided, so are the entries within its bases. | [`replication::delivery`] |
//! | R-PROVISIONAL | Only with `insurance.mode = "deadline"`: an entry is answered provisionally, as if no smaller entry could still arrive, once the clock reaches its time stamp + D + the clock error, it is decided, and all smaller entries known here have their places. | `provisional` |
//! | R-CONFIRM | The server that answered an entry provisionally later delivers it by R-DELIVER. If the entry gets exactly the predicted place, its client gets a confirmation. Otherwise every client with a wrong answer gets the correct one on delivery. | `provisional`, [`replication::delivery`] |
//! | R-SUSPECT | A server is suspected when an entry has waited for its promise for longer than D plus the clock error, or when it has been silent for that long or for eight beats (heartbeat intervals). One server's suspicion alone has no effect. | [`epoch_change`] (`suspect`), [`failure_detector::timeout`] |
//! | R-FENCE | When a majority suspects the writer of an open stream, or on another member's PREPARE, a member promises the ballot, stops acknowledging in this epoch, and only then reports the lengths it holds. It refuses lower ballots. | [`epoch_change`] (`fence`) |
//! | R-CHOOSE | With reports from a majority, the ballot's owner adopts the reported value with the highest ballot. If there is none, bases and cuts are the largest reported lengths, and a new stream begins above every time stamp that any reporter ever accepted. An admitted learner gets a new stream, and its predecessor's stream is closed. | [`epoch_change`] ([`epoch_change::choose`]) |
//! | R-PROPOSE | The owner proposes a value (ACCEPT) only once it holds every base in it. | [`epoch_change`] (`agree`) |
//! | R-AGREE | A member accepts a proposal only if its ballot is not below the one promised, and once it holds every base. | [`epoch_change`] (`agree`) |
//! | R-LEARN | A value that a majority accepted under one ballot is the next configuration. So is a value that any server has entered. | [`epoch_change`] (`agree`) |
//! | R-ENTER | A server enters the next configuration once it holds every base in it. It permanently discards frames past a cut, and stamps its own entries from those frames again. Streams that stay open continue unchanged. | [`epoch_change`] (`enter`) |
//! | R-JUMP | Only a snapshot skips configurations. A server takes the snapshot's configuration if that is later than its own, and does not vote until it holds the bases and every closed stream up to its cut. | `join` (`catch_up`) |
//! | R-REMOVED | A process that learns that another incarnation has its place discards its state. | `join` |
//! | R-SNAP | A snapshot is of one moment: configuration, clock, streams with their delivery positions, and ledger with sessions. A process without state installs one as a learner, and delivers nothing until it is whole. A server that needs discarded frames (GONE), configurations that nobody keeps, or room, installs one once it is whole, and stays who it is: it keeps its incarnation, the further of the two ledgers, all frames beyond that, and within an epoch its fence and accepted value. | `join`, [`ledger`] |
//! | R-LEAVE | A server that is asked to stop ends once its stream is closed and a majority with open streams has entered its epoch, has answered it since, and has acknowledged what it delivered. Otherwise it ends only if an operator stops the cluster or every server says that it stops. | [`epoch_change`] (`leave`) |
//! | R-ASIDE | A server that a majority finds persistently slow takes no new requests, has its stream closed, and goes on acknowledging and voting. Servers say that it is slow only while a majority of other streams is open. | `slow` |
//! | R-FRESH | A server accepts a peer's datagram only if it is the addressee; the sender has answered a challenge (CHECK) from this process and has not fallen silent since; and the datagram's mark is new, and later than that answer's. | [`transport::anti_replay`] |
//! | R-RESTORED | A process discards its state and reseeds its random generator if its virtual machine was restored, or if a peer has received more from it than it remembers sending. | [`transport::anti_replay`], `join` |
//! | R-LIMITS | The limits in force, never a server's own settings, determine what the ledger keeps and refuses. An entry puts new limits in force once every member offers them. | `offers`, [`ledger`] |
//! | R-ONCE | An entry names an order number from before its transaction's first attempt. It is not numbered if the ledger has forgotten any id after that number. The last `retain_entries` ids are remembered, however wide their transactions are. | `once`, [`ledger`] |
//! | R-FINISHED | Only a configuration creates a stream. A frame never does, so a finished stream cannot start again. | `normal`, [`epoch_change`] |
//! | R-DISCARD | A server discards a frame once it has delivered it and all servers hold it. If memory runs short, it is enough that all unsuspected servers hold it; if memory is exhausted, that a majority does. A server never discards a frame that it has not delivered. | [`log::stream`] |
//!
//! [`ledger`] describes the effects of delivery (numbers, retries, histories), [`membership::bootstrap`] how an instance begins, and
//! `lost` when numbering must not restart. The documentation of the simulator (`sim`) lists the scenarios (S1 ..) and
//! invariants (I1 ..) that the code refers to.
//!
//! # Files
//! | file | contents |
//! |---|---|
//! | [`replica`] | one server's core: its inputs, outputs and counters |
//! | `admit`, `speech` | admission of requests; the features that members support beyond wire version 1 |
//! | `offers` | settings that servers exchange, and how the limits in force change |
//! | `once` | which number an entry names so that its transaction gets no second place, and when |
//! | `idle` | when idle participants are forgotten, if that is switched on |
//! | `normal`, [`log::stream`], [`log::frame_ring`], [`replication::acks`], [`replication::hlc`], [`requests::in_flight`] | the normal path: streams, stored frames, acknowledgements, the logical clock, requests in flight |
//! | `streams`, `peer` | all streams of a server, by row, and the frame that it writes; what it knows of each peer |
//! | `speak`, `broadcast` | when a server broadcasts, and what it last broadcast |
//! | [`transport::anti_replay`], [`transport::peer_addresses`] | in front of the core: which datagrams reach it, and where its peers are |
//! | `quiet` | when a header goes to the author of a frame alone |
//! | [`replication::delivery`] | delivery |
//! | `provisional`, `answer` | provisional answers and their confirmation or correction; the view from which an answer is encoded |
//! | [`transport::path_mtu`], `paths`, `pieces` | the largest datagram that each network path carries; splitting larger ones into pieces |
//! | [`repair::nack`], `copies` | requesting missing frames and promises; resending and relaying frames that peers may lack |
//! | [`configuration`], [`epoch_change`] | what a configuration is, and the step to the next: suspicion, ballots, choice, entering |
//! | [`failure_detector::timeout`], `measure`, `distance` | D from measured delays; the round trip to each peer |
//! | `slow` | finds slow servers, and sets them aside |
//! | [`failure_detector::deadline_misses`] | counts the entries that the paper's rule would have misordered |
//! | [`membership::bootstrap`], `join`, `lost` | how an instance begins, how a restarted process joins it and a lagging one catches up, and when it is lost |
//! | [`ledger`] | numbers, sessions, records, pages, snapshots |
//! | [`replica::mutations`] | disables single rules, in test builds only |
//!
//! **Why pure.** The module uses no std and has no sockets, threads, clocks or randomness of its own. So every run can
//! be replayed from a seed, and the same code runs under the engine and under the simulator.

pub mod configuration;
pub mod epoch_change;
pub mod failure_detector;
pub mod ledger;
pub mod log;
pub mod membership;
mod quorum;
pub mod repair;
pub mod replica;
pub mod replication;
pub mod requests;
pub(crate) mod slow_servers;
mod state_transfer;
pub mod transport;

#[cfg(not(test))]
mod compat;
#[cfg(not(test))]
#[doc(hidden)]
pub use compat::*;
