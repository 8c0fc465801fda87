//! The supervisor's side of the journal: logs trouble with its disk. `save` leaves the state there at a clean stop.
//!
//! **Invariants**: the supervisor touches no file of the journal; each problem is logged once, with its fix.
//! **Not here**: the start (`startup::recovery`).
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};

use ordain_journal as journal;
use ordain_journal::thread::{Link, Monitor};
use ordain_protocol::journal::Health;
use ordain_stats::metrics::Order;
use ordain_stats::outage::{FIX_DISK, SLOW_SYNC};
use ordain_types::{Instance, LocalTime, ServerId, ServerSet, Span};
use tracing::info;

use self::save::{Keeper, OnDisk};
use crate::config::Config;
use crate::order::journal::{LastState, Started};
use crate::reporting::lasting::{Change, Lasting};
use crate::reporting::stats_file::StatsFile;
use crate::reporting::{SILENCE, ids, seconds};

pub(crate) mod save;

/// After a pause of the whole process, the disk seems stalled for a moment.
const STALL_GRACE: Span = Span::millis(200);
/// A stall is over once the journal has been current for this long, so that a slow disk does not fill the log.
const STALL_OVER: Span = Span::secs(2);
/// Servers that start together meet sooner.
const ONE_MORE_GRACE: Span = Span::secs(1);
/// How often the room for saving the state is measured.
const ROOM_EVERY: Span = Span::secs(1);
/// The room that a saved state takes beside the rows of its tables.
const SAVE_BASE_BYTES: u64 = 1 << 20;

/// Watches one server's journal.
pub(crate) struct JournalWatch {
    id: ServerId,
    servers: usize,
    pub(crate) dir: PathBuf,
    is_on: bool,
    patience: Option<Span>,
    /// The journal's thread, until its failure is logged.
    thread: Option<Monitor>,
    keeper: Keeper,
    last_state: Receiver<LastState>,
    stall: Lasting,
    /// When the journal was last seen to be behind.
    behind_at: LocalTime,
    one_more: Lasting,
    /// The size of the ledger's tables, which no saved state exceeds but for its data and backlogs.
    table_bytes: u64,
    no_room: Lasting,
    measure_at: LocalTime,
}

impl JournalWatch {
    /// Also returns where `order` sends its last state.
    pub(crate) fn new(
        config: &Config,
        id: ServerId,
        table_bytes: u64,
        started: &Started,
    ) -> (Self, mpsc::Sender<LastState>) {
        let (ended, last_state) = mpsc::channel();
        let watch = Self {
            id,
            servers: config.servers().len(),
            dir: config.journal_dir(id),
            is_on: config.settings().journal.on,
            patience: config.settings().journal.patience,
            thread: started.link.as_ref().map(Link::monitor),
            keeper: Keeper::new(config.journal_dir(id), config.settings().journal.on, started),
            last_state,
            stall: Lasting::default(),
            behind_at: LocalTime::default(),
            one_more: Lasting::default(),
            table_bytes,
            no_room: Lasting::default(),
            measure_at: LocalTime::default(),
        };
        (watch, ended)
    }

    /// Logs the problems that began or ended.
    pub(crate) fn poll(&mut self, order: &Order, stats: &mut StatsFile, now: LocalTime) {
        self.keeper.poll(order);
        self.check_failure(stats);
        self.check_stall(order, stats, now);
        if !self.is_on {
            // Without a journal, the whole state is saved at the stop, and no disk space is reserved for that.
            self.check_room(order, stats, now);
        }
        // R-ONE-MORE: a bare majority of restarted servers waits for one more server, which would expose a journal that
        // was restored from a backup.
        let waited = Span::new(order.one_more_wait_ns.get());
        let change = self.one_more.update(Some(waited > Span::default()), now, ONE_MORE_GRACE);
        if change == Change::Begun {
            let no_vote = ServerSet::from_bits(order.journal_no_vote.get().to_le_bytes()[0]);
            let missing = self.unheard(order, now) | no_vote;
            stats.warn("waits_for_one_more", &one_more_message(missing, waited, self.patience));
        }
    }

    /// The peers that are silent, or run without state.
    pub(crate) fn unheard(&self, order: &Order, now: LocalTime) -> ServerSet {
        let is_silent = |peer: ServerId| now.since(LocalTime::new(order.heard_ns[peer.index()].get())) >= SILENCE;
        ServerSet::all(self.servers).without(self.id).filter(is_silent)
    }

    /// Warns while the disk has too little room to save the state. A journal that is off reserves no space, so the disk
    /// could otherwise fill up unnoticed until the stop.
    fn check_room(&mut self, order: &Order, stats: &mut StatsFile, now: LocalTime) {
        if now >= self.measure_at {
            self.measure_at = now.plus(ROOM_EVERY);
            let dir = self.dir.clone();
            let needed = save_bytes(order, self.table_bytes);
            stats.measure_room(move || journal::free_bytes(&dir).map_or(0, |free| needed.saturating_sub(free)));
        }
        let shortfall = stats.block().save_lacks_bytes.get();
        match self.no_room.update(Some(shortfall > 0), now, Span::default()) {
            Change::Nothing => {}
            Change::Begun => stats.warn(
                "no_room_to_save",
                &format!(
                    "the disk that holds {} has too little space to save this server's state, so stopping the server \
                     may have the same effect as a crash. Free at least {} MiB there before you stop the server",
                    self.dir.display(),
                    shortfall.div_ceil(1 << 20)
                ),
            ),
            Change::Over(_) => {
                info!("the disk of {} now has enough space to save this server's state", self.dir.display())
            }
        }
    }

    /// Logs the error of the journal's thread once: the monitor is given up when it shows one.
    fn check_failure(&mut self, stats: &mut StatsFile) {
        let thread = self.thread.take_if(|thread| thread.error().is_some());
        if let Some(error) = thread.as_ref().and_then(Monitor::error) {
            let no_vote = if self.servers == 1 { NO_VOTE_ALONE } else { NO_VOTE };
            let cost = if self.is_on { no_vote } else { NO_HEIR };
            stats.error("journal_failed", &format!("{error}. {cost}"));
        }
    }

    /// Logs when the journal's syncs become slow, and when they have caught up.
    fn check_stall(&mut self, order: &Order, stats: &mut StatsFile, now: LocalTime) {
        let has_health = |health: Health| order.journal_state.get() == health as u64;
        let is_slow = order.journal_unsynced_ns.get() >= SLOW_SYNC.get();
        if is_slow || !has_health(Health::Synced) {
            self.behind_at = now;
        }
        let is_stalled = is_slow || (self.stall.is_logged && now.since(self.behind_at) < STALL_OVER);
        // A failed journal has its own log line, and its stall must not be reported as over.
        let condition = if has_health(Health::Failed) { None } else { Some(is_stalled) };
        let unless = if self.servers == 1 { "" } else { " unless a majority of the servers have faster disks" };
        match self.stall.update(condition, now, STALL_GRACE) {
            Change::Nothing => {}
            Change::Begun => stats.warn(
                "journal_stalled",
                &format!(
                    "the journal in {} takes more than a second to sync to disk. This server's votes are delayed, \
                     which slows down ordering{unless}. To recover, {FIX_DISK}",
                    self.dir.display()
                ),
            ),
            Change::Over(_) => {
                info!("the journal is synced again: the disk has caught up, and this server is voting normally")
            }
        }
    }

    /// After the last turn: leaves the state on disk. `named` is what the instance file says now.
    pub(crate) fn finish(mut self, named: Instance, stats: &mut StatsFile) -> Finished {
        self.check_failure(stats);
        let Ok(last) = self.last_state.try_recv() else {
            return Finished { on_disk: OnDisk::NoState, is_moving: false };
        };
        let is_moving = last.replica.ledger().is_moving();
        Finished { on_disk: self.keeper.finish(last, named, stats), is_moving }
    }
}

/// The state in which a server has stopped.
pub(crate) struct Finished {
    pub(crate) on_disk: OnDisk,
    /// The order has ended for a move to another site.
    pub(crate) is_moving: bool,
}

/// Estimates the size of the saved state generously: as if all tables were as full as the fullest, and every
/// backlog had reached its quota.
fn save_bytes(order: &Order, table_bytes: u64) -> u64 {
    let tables = [
        (&order.records_used, &order.records_limit),
        (&order.participant_ids_used, &order.participant_ids_limit),
        (&order.sessions_used, &order.sessions_limit),
    ];
    let sizes =
        tables.map(|(used, limit)| table_bytes.checked_div(limit.get()).unwrap_or(0).saturating_mul(used.get()));
    let data = order.data_retained_bytes.get() + order.backlog_quotas_bytes.get();
    // The eighth allows for the heads of the snapshot's rows.
    SAVE_BASE_BYTES + data + data / 8 + sizes.into_iter().max().unwrap_or(0).min(table_bytes)
}

const NO_VOTE: &str = "This server does not vote any more, so ordering now depends on the other servers. This server \
     keeps serving clients as long as the others form a majority. To recover, keep all servers running, and fix the \
     disk. Then stop this server with SIGTERM, so that it saves its state, and start it again. If most servers' \
     journals have failed, use `ordain stop --all` instead, and start all servers again";
const NO_VOTE_ALONE: &str = "This server does not vote any more. It is the only server, so ordering has stopped. To \
     recover, fix the disk while the server is still running. Then run `ordain stop --all`, which saves its state, and \
     start it again";
const NO_HEIR: &str = "If the whole cluster restarts, this server will not be able to help resume ordering, because \
                       the state on its disk is out of date. Fix the disk, and then restart this server";

/// The log message of a bare majority of restarted servers (R-ONE-MORE).
fn one_more_message(missing: ServerSet, waited: Span, patience: Option<Span>) -> String {
    let ids = ids(missing.bits().into());
    let whom = match ids.len() {
        0 => "another server".to_owned(),
        1 => format!("server {}", ids[0]),
        _ => format!("one of servers {}", ids.join(", ")),
    };
    let otherwise =
        patience.map_or("Until then, ordering will not resume (journal.patience = never)".to_owned(), |patience| {
            let left = seconds(Span::new(patience.get().saturating_sub(waited.get())));
            format!("Otherwise, ordering resumes without that server in {left} s (journal.patience)")
        });
    format!(
        "ordering is waiting for {whom} as a precaution. The restarted servers form a bare majority, so they might not \
         notice if one of them has an outdated journal. Start the missing server. {otherwise}"
    )
}

#[cfg(test)]
mod tests {
    use ordain_stats::file::Owner;

    use super::*;

    #[test]
    fn the_room_to_save_grows_with_the_fullest_table() {
        let order = Owner::<Order>::in_memory();
        assert_eq!(save_bytes(&order, 8_000), SAVE_BASE_BYTES);
        order.records_limit.set(100);
        order.records_used.set(25);
        order.sessions_limit.set(10);
        order.sessions_used.set(1);
        assert_eq!(save_bytes(&order, 8_000), SAVE_BASE_BYTES + 2_000);
        order.data_retained_bytes.set(300);
        order.backlog_quotas_bytes.set(500);
        assert_eq!(save_bytes(&order, 8_000), SAVE_BASE_BYTES + 2_900);
    }

    #[test]
    fn the_wait_for_one_more_names_the_servers_the_time_left_and_the_setting() {
        let text = one_more_message(ServerSet::from_bits(0b100), Span::secs(1), Some(Span::secs(30)));
        assert!(text.contains("waiting for server 3 as") && text.ends_with("in 29.0 s (journal.patience)"), "{text}");
        let text = one_more_message(ServerSet::from_bits(0b11000), Span::secs(1), None);
        assert!(text.contains("one of servers 4, 5 as") && text.ends_with("(journal.patience = never)"), "{text}");
    }
}
