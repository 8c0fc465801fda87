//! The follower's decisions: what it acknowledges, fetches and deletes, and when it takes a backup.
//!
//! It is given the time and what the files hold, and has no disk, socket or clock.
//! **Terms.** The *base* is the backup that a restore would start from. The *reach* is the last number that a restore
//! would have. An *inquiry* is a short call to the servers. The *fallback* is the backup before the base, which a
//! restore uses for as long as the files lack what the base's cursors need.
//! **Limits**: one backup and one inquiry are in flight at a time.

use std::ops::RangeInclusive;

use ordain_archive::holdings::Numbers;
use ordain_client::CursorOptions;
use ordain_types::{Instance, LocalTime, ParticipantSeq, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;

use super::base::{Base, Cursors, Doubt, Need};
use super::marker::Marker;
use super::report::{Event, Occasion, Stop};

/// Without a quota, the cursor has the shortest rule. So a full backlog drops it, and refuses nothing for its sake.
const DROP_AFTER: Span = Span::new(1);
const NOT_READY: &str = "the standby is not ready yet";
/// The size at which servers close their files too.
const FILE_SIZE_MAX: u64 = 32 << 20;
/// A restore replays all files after the backup while clients wait, so they grow no larger.
const REPLAY_MAX: u64 = 4 << 30;

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Settings {
    pub cursor: CursorId,
    /// The bytes that the directory may take.
    pub size: u64,
    pub quota: Option<u64>,
    /// How long a task waits for servers that send nothing.
    pub timeout: Span,
    /// How often the cursors are listed, and the lag is reported.
    pub list_every: Span,
    pub back_up_every: Span,
    /// How often the files that a restore needs are read again.
    pub verify_every: Span,
    /// The pause before something is tried again.
    pub retry_pause: Span,
}

impl Settings {
    #[must_use]
    pub const fn new(cursor: CursorId, size: u64, quota: Option<u64>, timeout: Span) -> Self {
        Self {
            cursor,
            size,
            quota,
            timeout,
            list_every: Span::secs(10),
            back_up_every: Span::secs(3_600),
            verify_every: Span::secs(600),
            retry_pause: Span::secs(1),
        }
    }

    /// Two backups of this size leave a quarter of the directory to the archive files.
    pub(super) const fn backup_max(&self) -> u64 {
        self.size / 8 * 3
    }

    pub(super) fn file_size(&self) -> u64 {
        FILE_SIZE_MAX.min(self.size / 16)
    }
}

/// Which cursors are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only the follower's. A list of all takes a round trip for every few cursors.
    Own,
    All,
}

/// Cursors of an instance, behind a barrier.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) instance: Instance,
    pub(super) scope: Scope,
    pub(super) cursors: Vec<BacklogState>,
    /// Why the numbers of the follower's cursor may be of another history than the directory's.
    pub(super) doubt: Option<Doubt>,
}

/// What the archive files hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holdings<'a> {
    /// The numbers that are synced.
    pub(super) held: &'a Numbers,
    pub(super) bytes: u64,
    /// Of the files that have numbers after the base.
    pub(super) bytes_after_base: u64,
    /// Of the files that the next backup needs, while that waits.
    pub(super) bytes_for_next: u64,
}

/// Why the subscription cannot go on before there is a new backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Break {
    /// The servers no longer have the next transaction, or the one that has come cannot follow the base.
    Gone,
    /// A restore would refuse the files of a successor of which it has no backup.
    Successor(Instance),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Inquiry {
    List(Scope),
    /// Adds the follower's cursor, or gives it its terms.
    Add(CursorOptions),
    /// Finds the order numbers from which the cursors of an earlier process's backup need files.
    Locate(Vec<Need>),
}

/// What is known of the follower's cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cursor {
    Unknown,
    Missing,
    /// An earlier process has added it, perhaps with other terms.
    Inherited {
        acked: u64,
    },
    Own,
}

/// What a restore from the backup before the base has, and needs.
#[derive(Clone, Copy, Debug)]
struct Fallback {
    reach: u64,
    keep_from: u64,
}

/// What was true when an inquiry began.
#[derive(Clone, Copy, Debug)]
struct Asked {
    reach: Option<u64>,
    /// The same, if it may be promised; or why not.
    secured: Result<u64, &'static str>,
    backups_taken: u64,
}

#[derive(Debug)]
pub(super) struct Machine {
    settings: Settings,
    base: Option<Base>,
    fallback: Option<Fallback>,
    /// The last number that any damaged file should have had.
    damaged_through: u64,
    /// Damage was found after the last inquiry began, so its reach may be too high.
    has_new_damage: bool,
    /// All that a restore needs has been read once by this process.
    is_verified: bool,
    /// No follower of this directory has moved the cursor further.
    promised: u64,
    /// An earlier process has set a quota, which this one does not have.
    must_lift_quota: bool,
    /// The lowest number that the next backup's cursors need, while that waits to replace the base.
    next_needs_from: Option<u64>,
    /// The numbers that the servers have called gone.
    unavailable: Numbers,
    cursor: Cursor,
    /// The last listing is so recent that the cursor may be added on its word.
    may_add: bool,
    /// Why the last attempt to add the cursor has failed.
    add_failure: Option<String>,
    /// The subscription has reached the end of the order since the last listing began.
    has_caught_up: bool,
    broken: Option<Break>,
    /// The break for which the last backup was begun.
    mending: Option<Break>,
    /// A reason for a backup that the files do not show.
    wanted: Option<Occasion>,
    /// How many this process has taken.
    backups_taken: u64,
    is_backing_up: bool,
    asked: Option<Asked>,
    /// When the base counts as old.
    expires_at: LocalTime,
    /// Before these times, no backup is begun, nothing is located or listed, and no lag is reported.
    back_up_at: LocalTime,
    locate_at: LocalTime,
    list_at: LocalTime,
    report_at: LocalTime,
    /// Until then, a follower that is not ready yet lists only its own cursor.
    list_all_at: LocalTime,
}

impl Machine {
    pub(super) fn new(settings: Settings, now: LocalTime) -> Self {
        Self {
            settings,
            base: None,
            fallback: None,
            damaged_through: 0,
            has_new_damage: false,
            is_verified: false,
            promised: 0,
            must_lift_quota: false,
            next_needs_from: None,
            unavailable: Numbers::default(),
            cursor: Cursor::Unknown,
            may_add: false,
            add_failure: None,
            has_caught_up: false,
            broken: None,
            mending: None,
            wanted: None,
            backups_taken: 0,
            is_backing_up: false,
            asked: None,
            expires_at: now,
            back_up_at: now,
            locate_at: now,
            list_at: now,
            // The first report would only say that the follower has just started.
            report_at: now.plus(settings.list_every),
            list_all_at: now.plus(settings.list_every),
        }
    }

    /// Takes what earlier processes have left. `newest` is the directory's last number before this one has written any.
    pub(super) fn resume(&mut self, marker: Marker, newest: u64) {
        self.promised = newest;
        self.must_lift_quota = marker.has_quota && self.settings.quota.is_none();
        // The needs of the fallback are no longer known, so all files stay.
        self.fallback = marker.through.map(|reach| Fallback { reach, keep_from: 0 });
    }

    pub(super) const fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// Whether this process has added the cursor, and has found it there ever since.
    pub(super) fn has_own_cursor(&self) -> bool {
        self.cursor == Cursor::Own
    }

    pub(super) const fn broken(&self) -> Option<Break> {
        self.broken
    }

    /// Takes a backup that is synced under its final name, and was written `age` ago.
    pub(super) fn set_base(&mut self, now: LocalTime, base: Base, age: Span) {
        self.expires_at = now.plus(Span::new(self.settings.back_up_every.get().saturating_sub(age.get())));
        self.base = Some(base);
    }

    /// R-STANDBY-ACK: the base, and the synced files that continue it without a gap.
    pub(super) fn reach(&self, held: &Numbers) -> Option<u64> {
        let last = self.base.as_ref().filter(|base| !base.is_damaged)?.tip.order;
        Some(held.range_of(last + 1).map_or(last, |run| *run.end()))
    }

    /// The reach, unless the directory has, or has had, numbers behind a gap. A restore would then refuse it.
    fn whole_reach(&self, held: &Numbers) -> Option<u64> {
        let newest = held.last().unwrap_or(0).max(self.damaged_through);
        self.reach(held).filter(|reach| newest <= *reach)
    }

    fn needed_from(&self) -> Option<u64> {
        self.base.as_ref()?.needed_from
    }

    /// The first run of numbers from `first` up to the base's last that is still to be fetched.
    fn missing_from(&self, first: u64, held: &Numbers) -> Option<RangeInclusive<u64>> {
        mutate!(FetchFilesForCursors => return None);
        let needed = Numbers::from(first..=self.base.as_ref()?.tip.order);
        needed.without(held).without(&self.unavailable).ranges().next()
    }

    /// Whether the files have all that the base's cursors need, as far as the servers do.
    fn has_needs(&self, held: &Numbers) -> bool {
        self.needed_from().is_some_and(|first| self.missing_from(first, held).is_none())
    }

    /// The reach, once a restore would also have all that the cursors need. Until then their participants would lose
    /// transactions, so nothing more is promised.
    fn secured(&self, held: &Numbers) -> Result<u64, &'static str> {
        if self.base.is_none() {
            return Err(NOT_READY);
        }
        let reach = self.whole_reach(held).ok_or("files are damaged or missing")?;
        let is_complete = self.fallback.is_none() && self.has_needs(held);
        if is_complete { Ok(reach) } else { Err("transactions that registered readers need are still being fetched") }
    }

    /// Says whether the subscription must acknowledge its position, `order`, and counts that as done.
    pub(super) fn begin_ack(&mut self, order: u64, held: &Numbers) -> bool {
        let is_reached = self.secured(held).is_ok_and(|secured| order <= secured);
        mutate!(AckOnlyWithinReach => let is_reached = true);
        let may_acknowledge = is_reached && matches!(self.cursor, Cursor::Inherited { .. } | Cursor::Own);
        if may_acknowledge {
            self.promised = self.promised.max(order);
        }
        may_acknowledge
    }

    /// The number at which a restore must end, while there is a fallback.
    pub(super) fn fallback_reach(&self) -> Option<u64> {
        self.fallback.map(|fallback| fallback.reach)
    }

    /// R-STANDBY-KEEP: makes the base the fallback if the next one has overtaken the files, and its cursors need
    /// numbers in between. Those may lie behind a gap, or be a successor's, so they cannot be written before it has its
    /// name.
    pub(super) fn fall_back_for(&mut self, next: &Base, held: &Numbers) {
        mutate!(KeepFallback => return);
        let needed = Numbers::from(next.needed_from.unwrap_or(0)..=next.tip.order);
        let is_lacking = !needed.without(held).without(&self.unavailable).is_empty();
        if is_lacking
            && self.fallback.is_none()
            && let Some(reach) = self.whole_reach(held)
        {
            self.fallback = Some(Fallback { reach, keep_from: self.needed_from().unwrap_or(0) });
        }
    }

    /// Gives the fallback up if the base no longer needs it, and says whether it has.
    pub(super) fn end_fallback(&mut self, held: &Numbers) -> bool {
        let is_needless = self.whole_reach(held).is_some() && self.has_needs(held);
        is_needless && self.fallback.take().is_some()
    }

    pub(super) fn on_damaged_file(&mut self, last: u64) {
        self.damaged_through = self.damaged_through.max(last);
        self.has_new_damage = true;
    }

    pub(super) const fn on_damaged_base(&mut self) {
        if let Some(base) = &mut self.base {
            base.is_damaged = true;
        }
        self.has_new_damage = true;
    }

    pub(super) const fn on_verified(&mut self) {
        self.is_verified = true;
    }

    /// The bytes that the files may take. Two backups fit beside them, and so does the next batch.
    pub(super) fn room_for_files(&self) -> u64 {
        let backups = self.base.as_ref().map_or(0, |base| 2 * base.bytes);
        self.settings.size.saturating_sub(backups + self.settings.file_size())
    }

    /// R-STANDBY-KEEP: no file with this number, or a later one, may be deleted.
    pub(super) fn keep_from(&self) -> u64 {
        mutate!(KeepFilesAfterBackup => return u64::MAX);
        mutate!(KeepFilesForCursors => return self.base.as_ref().map_or(0, |base| base.tip.order + 1));
        let of_others = [self.next_needs_from, self.fallback.map(|fallback| fallback.keep_from)];
        of_others.into_iter().flatten().fold(self.needed_from().unwrap_or(0), u64::min)
    }

    /// Whether more of the order may be written, after all has been deleted that may be. Fails if no backup would make
    /// room.
    pub(super) fn has_room(&self, holdings: Holdings<'_>) -> Result<bool, Stop> {
        let room = self.room_for_files();
        let is_base_current = self.backups_taken > 0 && holdings.bytes_after_base == 0;
        let needed_from = match self.next_needs_from() {
            Some(first) if holdings.bytes_for_next > room => first,
            None if is_base_current && holdings.bytes > room => self.keep_from(),
            _ => return Ok(holdings.bytes <= room),
        };
        Err(Stop::CursorsNeedMore { size_bytes: self.settings.size, needed_from })
    }

    /// R-STANDBY-KEEP: the oldest numbers up to the base's last that are still to be fetched, for its cursors or for
    /// those of the next backup.
    pub(super) fn older_to_fetch(&self, held: &Numbers) -> Option<RangeInclusive<u64>> {
        self.missing_from(self.next_needs_from.or(self.needed_from())?, held)
    }

    /// The lowest number that a backup needs while it waits to take over from an earlier one.
    pub(super) fn next_needs_from(&self) -> Option<u64> {
        self.next_needs_from.or(self.fallback.and(self.needed_from()))
    }

    /// A draft is synced and located. It waits until the files have what it needs of the base's numbers: a backlog that
    /// the base holds may have moved to the servers' archives since.
    pub(super) const fn on_draft(&mut self, draft: &Base) {
        self.next_needs_from = draft.needed_from;
    }

    pub(super) fn on_unavailable(&mut self, numbers: RangeInclusive<u64>) {
        self.unavailable.insert(numbers);
    }

    pub(super) const fn on_break(&mut self, reason: Break) {
        self.broken = Some(reason);
    }

    pub(super) const fn on_end_of_order(&mut self) {
        self.has_caught_up = true;
    }

    pub(super) const fn want_backup(&mut self, occasion: Occasion) {
        self.wanted = Some(occasion);
    }

    /// Says why a backup must begin now, if one must, and counts it as in flight.
    pub(super) fn begin_backup(&mut self, now: LocalTime, holdings: Holdings<'_>) -> Option<Occasion> {
        if self.is_backing_up || now < self.back_up_at {
            return None;
        }
        let occasion = self.occasion(now, holdings)?;
        self.is_backing_up = true;
        self.mending = self.broken;
        Some(occasion)
    }

    fn occasion(&self, now: LocalTime, holdings: Holdings<'_>) -> Option<Occasion> {
        match self.broken {
            Some(Break::Gone) => return Some(Occasion::Gap),
            Some(Break::Successor(_)) => return Some(Occasion::Successor),
            // Nothing is written before a listing has shown that the cursor's name is this follower's.
            None if self.cursor == Cursor::Unknown => return None,
            None => {}
        }
        let Some(base) = &self.base else { return Some(Occasion::First) };
        if self.whole_reach(holdings.held).is_none() {
            let is_damaged = base.is_damaged || self.damaged_through > base.tip.order;
            return Some(if is_damaged { Occasion::Damage } else { Occasion::Gap });
        }
        let room = self.room_for_files();
        // Until the needs are located and the fallback has ended, nothing may be deleted, even after another backup.
        let is_full = holdings.bytes > room && self.needed_from().is_some() && self.fallback.is_none();
        if is_full || holdings.bytes_after_base > REPLAY_MAX.min(room / 2) {
            return Some(Occasion::Space);
        }
        if now >= self.expires_at {
            return Some(Occasion::Age);
        }
        self.wanted
    }

    pub(super) fn on_backup(&mut self, now: LocalTime, base: Base) {
        if matches!(self.broken, Some(Break::Successor(_))) {
            // The successor may have been made from a backup without the cursor.
            self.cursor = Cursor::Unknown;
        }
        self.set_base(now, base, Span::default());
        self.backups_taken += 1;
        self.is_backing_up = false;
        self.next_needs_from = None;
        self.broken = None;
        self.wanted = None;
        // The cursors may have changed since the snapshot, and the follower's own may wait to be added.
        self.list_at = now;
    }

    pub(super) fn on_no_backup(&mut self, now: LocalTime) {
        self.is_backing_up = false;
        self.next_needs_from = None;
        self.back_up_at = now.plus(self.settings.retry_pause);
        // The first site may have changed again meanwhile, and a new subscription finds out. But a break that has come
        // since this backup began may be why it has failed, and needs a backup of its own.
        if self.broken == self.mending {
            self.broken = None;
        }
    }

    /// The inquiry that must begin now, if any, which counts as in flight. With `is_served`, a server has accepted the
    /// subscription's bookmark, so an attempt to add the cursor is likely to succeed.
    pub(super) fn begin_inquiry(&mut self, now: LocalTime, held: &Numbers, is_served: bool) -> Option<Inquiry> {
        if self.asked.is_some() {
            return None;
        }
        // What an earlier process has written counts for the log only once it has been read.
        let secured = if self.is_verified { self.secured(held) } else { Err("the files are still being verified") };
        // The servers let a cursor begin in their archives. With a quota, they would then refuse transactions until the
        // follower had read all of that.
        let is_near_enough = self.settings.quota.is_none() || self.has_caught_up;
        let may_add = std::mem::take(&mut self.may_add) && is_served && is_near_enough;
        // The reply makes the standby ready, so a restore must first reach the cursor that is there.
        let acked = if let Cursor::Inherited { acked } = self.cursor { acked } else { 0 };
        let inquiry = if may_add && let Some(secured) = secured.ok().filter(|secured| *secured >= acked) {
            self.promised = self.promised.max(secured);
            Inquiry::Add(self.terms().with_after(ParticipantSeq::new(secured)))
        } else if now >= self.list_at {
            self.has_caught_up = false;
            Inquiry::List(if self.has_own_cursor() || now >= self.list_all_at { Scope::All } else { Scope::Own })
        } else if self.needed_from().is_none() && now >= self.locate_at {
            Inquiry::Locate(self.base.as_ref()?.needs.clone())
        } else {
            return None;
        };
        let reach = self.fallback_reach().or(self.reach(held));
        self.has_new_damage = false;
        self.asked = Some(Asked { reach, secured, backups_taken: self.backups_taken });
        Some(inquiry)
    }

    /// Either the cursor gives way to the cluster, or the cluster to the cursor.
    fn terms(&self) -> CursorOptions {
        const NEVER: Span = Span::new(0);
        match self.settings.quota {
            Some(bytes) => CursorOptions::default().with_quota(bytes).with_drop_after(NEVER),
            None if self.must_lift_quota => {
                CursorOptions::default().with_quota(CursorOptions::NO_QUOTA).with_drop_after(DROP_AFTER)
            }
            None => CursorOptions::default().with_drop_after(DROP_AFTER),
        }
    }

    fn end_inquiry(&mut self) -> Asked {
        self.asked.take().expect("a result comes only for an inquiry that was begun")
    }

    /// Takes a listing of the instance that is followed. `has_added` is from the marker.
    pub(super) fn on_listing(
        &mut self,
        now: LocalTime,
        listing: &Listing,
        has_added: bool,
    ) -> Result<Vec<Event>, Stop> {
        let asked = self.end_inquiry();
        let own = listing.cursors.iter().find(|state| state.cursor == self.settings.cursor);
        let mut events = Vec::new();
        if let Some(own) = own {
            self.check_is_own(own, has_added)?;
            if self.cursor != Cursor::Own {
                self.cursor = Cursor::Inherited { acked: own.acked.get() };
            }
        } else {
            if has_added && self.cursor != Cursor::Missing {
                events.push(Event::CursorLost(self.settings.cursor));
            }
            self.cursor = Cursor::Missing;
        }
        self.may_add = self.cursor != Cursor::Own;
        self.list_at = now.plus(if self.may_add { self.settings.retry_pause } else { self.settings.list_every });

        if asked.backups_taken != self.backups_taken {
            // The listing may be older than the new base.
            self.list_at = now;
        } else if listing.scope == Scope::All {
            self.compare_cursors(listing);
            self.list_all_at = now.plus(self.settings.list_every);
        }
        // The reach is from before the barrier, and the last number from behind it, so the lag errs on the high side.
        let lag = match (own, asked.secured) {
            (Some(own), Ok(secured)) => match &listing.doubt {
                None => Ok(own.last.get().saturating_sub(secured)),
                Some(doubt) => Err(doubt.to_string()),
            },
            (_, Err(why)) => Err(why.to_owned()),
            (None, Ok(_)) => Err(self.add_failure.clone().unwrap_or_else(|| NOT_READY.to_owned())),
        };
        events.extend(self.report(now, asked.reach, lag));
        Ok(events)
    }

    /// R-STANDBY-ACK: a cursor that somebody else moves would say nothing about this directory.
    fn check_is_own(&self, cursor: &BacklogState, has_added: bool) -> Result<(), Stop> {
        mutate!(RefuseForeignCursor => return Ok(()));
        let name = self.settings.cursor.name().to_owned();
        if !has_added {
            return Err(Stop::ForeignCursor(name));
        }
        if cursor.acked.get() > self.promised {
            return Err(Stop::CursorAhead { name, acked: cursor.acked.get(), newest: self.promised });
        }
        Ok(())
    }

    /// R-STANDBY-CURSORS: a subscription carries no registrations, so only a backup brings them to the directory.
    fn compare_cursors(&mut self, listing: &Listing) {
        mutate!(BackUpChangedCursors => return);
        let listed = Cursors::of(listing.cursors.iter().copied(), self.settings.cursor);
        if self.base.as_ref().is_some_and(|base| !base.cursors.lead_to(&listed)) {
            self.wanted = Some(Occasion::Cursors);
        }
    }

    pub(super) fn on_no_listing(&mut self, now: LocalTime, why: String) -> Option<Event> {
        let asked = self.end_inquiry();
        self.list_at = now.plus(self.settings.retry_pause);
        self.report(now, asked.reach, Err(why))
    }

    fn report(&mut self, now: LocalTime, reach: Option<u64>, lag: Result<u64, String>) -> Option<Event> {
        if now < self.report_at || self.has_new_damage {
            return None;
        }
        self.report_at = now.plus(self.settings.list_every);
        Some(Event::Lag { reach, lag })
    }

    pub(super) fn on_added(&mut self, now: LocalTime, cursor: &BacklogState) -> Result<Event, Stop> {
        self.end_inquiry();
        self.check_is_own(cursor, true)?;
        self.must_lift_quota = false;
        self.cursor = Cursor::Own;
        self.add_failure = None;
        self.list_at = now;
        Ok(Event::Ready { cursor: self.settings.cursor, acked: cursor.acked.get() })
    }

    /// The next listing leads to another attempt.
    pub(super) fn on_not_added(&mut self, why: String) {
        self.end_inquiry();
        self.add_failure = Some(why);
    }

    /// Servers without archives have a quota for every backlog, so the next attempt leaves it as it is.
    pub(super) fn on_quota_kept(&mut self, now: LocalTime) {
        self.end_inquiry();
        self.must_lift_quota = false;
        self.list_at = now;
    }

    /// An acknowledgement has found no cursor. A listing confirms that.
    pub(super) fn on_refused_ack(&mut self, now: LocalTime) {
        if self.cursor != Cursor::Missing {
            self.list_at = now;
        }
    }

    /// Takes the lowest order number that the base's cursors need, if the servers have any of theirs.
    pub(super) fn on_located(&mut self, lowest: Option<u64>) {
        let is_of_base = self.end_inquiry().backups_taken == self.backups_taken;
        if is_of_base && let Some(base) = &mut self.base {
            base.locate(lowest);
        }
    }

    pub(super) fn on_not_located(&mut self, now: LocalTime) {
        self.end_inquiry();
        self.locate_at = now.plus(self.settings.retry_pause);
    }
}
