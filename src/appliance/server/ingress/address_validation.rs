//! Address validation: tracks which clients have echoed a cookie. Every other address has an *account* of its traffic,
//! which enforces an anti-amplification limit on the replies to it.
//!
//! `docs/reference/wire.md` has the rules as a client sees them.
//!
//! **Why two tables.** Anybody can replay a recorded datagram from many addresses. That fills only the table of
//! accounts, and so evicts no proof. A cookie needs no table: it is a keyed hash of principal, address and time.
//! **Limits**: [`PROOFS`] and [`ACCOUNTS`]. A client whose proof is evicted proves again, at the cost of a round trip.
//! **Not here**: the datagrams that wait for a proof (`unvalidated`).
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::net::SocketAddr;

use ordain_types::{LocalTime, Principal, Span};

use super::connection::ReplayWindow;
use crate::messages::{Reply, Trust};

/// Rows of each table, and of each set in it. With all subscribers there, hardly a set of proofs is full.
const PROOFS: usize = 8_192;
const ACCOUNTS: usize = 4_096;
const WAYS: usize = 8;
/// A cookie is good in the period in which it was made, and in the next.
pub(super) const COOKIE_PERIOD: Span = Span::secs(10);
/// How long a proof holds, and from which age on the client is asked for a new one.
const PROOF_TTL: Span = Span::secs(600);
const RENEW_AFTER: Span = Span::secs(300);
/// An account is reset after this long without a received datagram.
const ACCOUNT_TTL: Span = Span::secs(60);
/// Maximum ratio of the bytes sent to an unvalidated address to the bytes received from it.
const FACTOR: u64 = 3;
/// Datagrams a second that all unvalidated addresses together may get beyond their accounts.
const RESERVE: u32 = 256;

/// A principal at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) address: SocketAddr,
    pub(super) principal: Principal,
}

impl Caller {
    pub(super) const fn of(reply: &Reply) -> Self {
        Self { address: reply.address, principal: reply.principal }
    }
}

/// Whether a caller has answered a CHALLENGE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProofAge {
    Missing,
    Fresh,
    /// The proof is still valid, but due for renewal.
    Ageing,
}

/// What a hash is for. No hash says anything about one for another purpose.
#[derive(Clone, Copy)]
enum Purpose {
    Cookie { period: u64 },
    Proved,
    Account,
}

#[derive(Clone, Copy, Default)]
struct Traffic {
    datagrams: u64,
    bytes: u64,
}

impl Traffic {
    const fn with(self, len: usize) -> Self {
        Self { datagrams: self.datagrams + 1, bytes: self.bytes + len as u64 }
    }
}

#[derive(Clone, Copy, Default)]
struct Account {
    received: Traffic,
    sent: Traffic,
}

#[derive(Clone, Copy, Default)]
struct Row<T> {
    hash: u64,
    principal: Principal,
    until: LocalTime,
    value: T,
}

/// Rows that expire, found by a keyed hash.
struct Table<T, const ROWS: usize> {
    sets: Box<[[Row<T>; WAYS]]>,
    evicted: u64,
}

impl<T: Copy + Default, const ROWS: usize> Table<T, ROWS> {
    fn new() -> Self {
        Self { sets: vec![[Row::default(); WAYS]; ROWS / WAYS].into_boxed_slice(), evicted: 0 }
    }

    fn set_of(hash: u64) -> usize {
        usize::try_from(hash % (ROWS / WAYS) as u64).unwrap_or(0)
    }

    fn find(&mut self, hash: u64, now: LocalTime) -> Option<&mut Row<T>> {
        self.sets[Self::set_of(hash)].iter_mut().find(|row| row.hash == hash && now < row.until)
    }

    /// Finds or makes a row, and keeps it for `ttl`.
    fn keep(&mut self, hash: u64, principal: Principal, now: LocalTime, ttl: Span) -> &mut T {
        let set = &mut self.sets[Self::set_of(hash)];
        let way = match set.iter().position(|row| row.hash == hash && now < row.until) {
            Some(way) => way,
            None => {
                let way = Self::victim(set, now);
                if now < set[way].until {
                    self.evicted += 1;
                }
                set[way] = Row { hash, principal, ..Row::default() };
                way
            }
        };
        set[way].until = now.plus(ttl);
        &mut set[way].value
    }

    /// The row to reuse: one that has expired, or else the oldest of the principal with the most rows in the set.
    fn victim(set: &[Row<T>; WAYS], now: LocalTime) -> usize {
        // The least tuple goes. The fewer rows others have in the set, the more this row's principal has.
        let worth = |row: &Row<T>| {
            let is_live = now < row.until;
            let rows_of_others = set.iter().filter(|other| other.principal != row.principal).count();
            (is_live, rows_of_others, row.until)
        };
        (0..WAYS).min_by_key(|&way| worth(&set[way])).unwrap_or(0)
    }
}

/// What one ingress knows of its clients' addresses.
pub(super) struct Addresses {
    secret: RandomState,
    /// Whose proof was looked up last, and its hash. A client's datagrams come in bursts.
    last: Option<(Caller, u64)>,
    proofs: Table<ReplayWindow, PROOFS>,
    /// The connection id that was given last. They count up from a random number, so no other process gives the same.
    last_id: u64,
    accounts: Table<Account, ACCOUNTS>,
    reserve: u32,
    refill_at: LocalTime,
}

impl Addresses {
    pub(super) const BYTES: usize = PROOFS * size_of::<Row<ReplayWindow>>() + ACCOUNTS * size_of::<Row<Account>>();

    pub(super) fn new() -> Self {
        let secret = RandomState::new();
        let refill_at = LocalTime::default();
        // The top bit is clear, so that counting up cannot overflow.
        let last_id = secret.hash_one(0) >> 1;
        Self { secret, last_id, last: None, proofs: Table::new(), accounts: Table::new(), reserve: 0, refill_at }
    }

    /// A keyed hash of a caller's principal and address, which differs for each purpose.
    fn hash(&self, purpose: Purpose, caller: Caller) -> u64 {
        let (kind, period) = match purpose {
            Purpose::Cookie { period } => (0, period),
            Purpose::Proved => (1, 0),
            Purpose::Account => (2, 0),
        };
        // Whole words in one piece cost half as much as field after field. The length tells the two families apart.
        let what = period << 2 | kind;
        let who = caller.principal.get();
        let port = u64::from(caller.address.port()) << 32;
        let mut hasher = self.secret.build_hasher();
        match caller.address {
            SocketAddr::V4(address) => {
                hasher
                    .write([what, who, port | u64::from(address.ip().to_bits())].map(u64::to_ne_bytes).as_flattened());
            }
            SocketAddr::V6(address) => {
                let words = [what, who, port | u64::from(address.scope_id()), address.flowinfo().into()];
                hasher.write(words.map(u64::to_ne_bytes).as_flattened());
                hasher.write(&address.ip().octets());
            }
        }
        hasher.finish()
    }

    /// Rows that were evicted before they expired.
    pub(super) const fn evicted(&self) -> u64 {
        self.proofs.evicted + self.accounts.evicted
    }

    /// The cookie that this caller must send back.
    pub(super) fn cookie(&self, caller: Caller, now: LocalTime) -> u64 {
        self.hash(Purpose::Cookie { period: now.get() / COOKIE_PERIOD.get() }, caller)
    }

    /// Takes a PROOF. Returns whether its cookie is good.
    pub(super) fn prove(&mut self, caller: Caller, cookie: u64, now: LocalTime) -> bool {
        // The cookie of the previous period counts too, since the period may have ended while it was in flight.
        let before = LocalTime::new(now.get().saturating_sub(COOKIE_PERIOD.get()));
        let is_good = [now, before].into_iter().any(|then| self.cookie(caller, then) == cookie);
        if is_good {
            let window = self.proofs.keep(self.hash(Purpose::Proved, caller), caller.principal, now, PROOF_TTL);
            // A renewal keeps its connection, so that the datagrams in flight stay valid.
            if window.id == 0 {
                self.last_id += 1;
                *window = ReplayWindow::new(self.last_id);
            }
        }
        is_good
    }

    #[inline]
    fn proof_row(&mut self, caller: Caller, now: LocalTime) -> Option<&mut Row<ReplayWindow>> {
        let hash = match &self.last {
            Some((last, hash)) if *last == caller => *hash,
            _ => {
                let hash = self.hash(Purpose::Proved, caller);
                self.last = Some((caller, hash));
                hash
            }
        };
        self.proofs.find(hash, now)
    }

    /// The connection of a caller that is validated.
    #[inline]
    pub(super) fn connection(&mut self, caller: Caller, now: LocalTime) -> Option<&mut ReplayWindow> {
        self.proof_row(caller, now).map(|row| &mut row.value)
    }

    pub(super) fn proof(&mut self, caller: Caller, now: LocalTime) -> ProofAge {
        match self.proof_row(caller, now) {
            None => ProofAge::Missing,
            // The proof was given at `until - PROOF_TTL`, so this says that it is at least `RENEW_AFTER` old.
            Some(row) if row.until.plus(RENEW_AFTER) <= now.plus(PROOF_TTL) => ProofAge::Ageing,
            Some(_) => ProofAge::Fresh,
        }
    }

    /// Credits a datagram of a client that answers no CHALLENGE.
    pub(super) fn credit(&mut self, caller: Caller, len: usize, now: LocalTime) {
        let account = self.accounts.keep(self.hash(Purpose::Account, caller), caller.principal, now, ACCOUNT_TTL);
        account.received = account.received.with(len);
    }

    /// Whether a datagram of `len` bytes may go to this caller. If so, it is accounted for.
    pub(super) fn may_send(&mut self, caller: Caller, trust: Trust, len: usize, now: LocalTime) -> bool {
        if trust == Trust::Proved {
            return true;
        }
        let is_covered = self.debit(caller, len, now);
        if !is_covered && trust == Trust::Reserve {
            return self.draw_on_reserve(now);
        }
        is_covered
    }

    /// Charges a datagram to the caller's account if that covers it, and returns whether it does.
    fn debit(&mut self, caller: Caller, len: usize, now: LocalTime) -> bool {
        let Some(row) = self.accounts.find(self.hash(Purpose::Account, caller), now) else { return false };
        let received = row.value.received;
        let sent = row.value.sent.with(len);
        // Each datagram received earns one reply of any size. More replies must stay within the limit on bytes.
        let is_covered = sent.datagrams <= received.datagrams || sent.bytes <= FACTOR * received.bytes;
        if is_covered {
            // Extra datagrams within the byte limit are not counted, so the next request can still get its one reply.
            row.value.sent = Traffic { datagrams: sent.datagrams.min(received.datagrams), ..sent };
        }
        is_covered
    }

    fn draw_on_reserve(&mut self, now: LocalTime) -> bool {
        if now >= self.refill_at {
            self.reserve = RESERVE;
            self.refill_at = now.plus(Span::secs(1));
        }
        if self.reserve == 0 {
            return false;
        }
        self.reserve -= 1;
        true
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) const NOW: LocalTime = LocalTime::new(1 << 40);

    pub(crate) fn caller(principal: u64, port: u16) -> Caller {
        Caller { address: ([127, 0, 0, 1], port).into(), principal: Principal::new(principal) }
    }

    fn prove(addresses: &mut Addresses, caller: Caller, now: LocalTime) {
        assert!(addresses.prove(caller, addresses.cookie(caller, now), now));
    }

    /// How many of a thousand datagrams may go.
    fn sent(addresses: &mut Addresses, caller: Caller, trust: Trust, len: usize) -> usize {
        (0..1_000).filter(|_| addresses.may_send(caller, trust, len, NOW)).count()
    }

    #[test]
    fn cookie_is_good_for_one_caller_one_process_and_a_short_time() {
        let mut addresses = Addresses::new();
        let me = caller(1, 1);
        let cookie = addresses.cookie(me, NOW);
        assert!(!addresses.prove(caller(1, 2), cookie, NOW));
        assert!(!addresses.prove(caller(2, 1), cookie, NOW));
        assert!(!Addresses::new().prove(me, cookie, NOW));
        assert!(!addresses.prove(me, cookie, NOW.plus(Span::secs(20))));
        assert_eq!(addresses.proof(me, NOW), ProofAge::Missing);
        assert!(addresses.prove(me, cookie, NOW.plus(COOKIE_PERIOD)));
    }

    #[test]
    fn a_proof_counts_for_no_other_address_port_or_principal() {
        let all =
            ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.1:2", "[::1]:1", "[::1]:2", "[::1%2]:1", "[::ffff:127.0.0.1]:1"];
        let callers = [1, 2].map(|id| all.map(|at| Caller { address: at.parse().unwrap(), ..caller(id, 0) }));
        for me in callers.as_flattened() {
            let mut addresses = Addresses::new();
            prove(&mut addresses, *me, NOW);
            for other in callers.as_flattened().iter().flat_map(|other| [me, other, other]) {
                assert_eq!(addresses.proof(*other, NOW) == ProofAge::Fresh, other == me, "{other:?} after {me:?}");
            }
        }
    }

    #[test]
    fn proof_is_renewed_before_it_expires() {
        let mut addresses = Addresses::new();
        let me = caller(1, 1);
        prove(&mut addresses, me, NOW);
        let ages = [Span::secs(299), RENEW_AFTER, PROOF_TTL].map(|age| addresses.proof(me, NOW.plus(age)));
        assert_eq!(ages, [ProofAge::Fresh, ProofAge::Ageing, ProofAge::Missing]);
        prove(&mut addresses, me, NOW.plus(Span::secs(301)));
        assert_eq!(addresses.proof(me, NOW.plus(PROOF_TTL)), ProofAge::Fresh);
    }

    #[test]
    fn a_connection_id_lasts_exactly_as_long_as_its_proof() {
        let id = |addresses: &mut Addresses, seconds| {
            let now = NOW.plus(Span::secs(seconds));
            prove(addresses, caller(1, 1), now);
            addresses.connection(caller(1, 1), now).unwrap().id
        };
        let mut addresses = Addresses::new();
        let [first, renewed, expired] = [0, 599, 1_200].map(|seconds| id(&mut addresses, seconds));
        assert!(first == renewed && first != expired && first != id(&mut Addresses::new(), 0));
    }

    #[test]
    fn neither_replays_nor_a_greedy_principal_push_out_a_proof() {
        let mut addresses = Addresses::new();
        let me = caller(1, 1);
        let later = NOW.plus(Span::secs(1));
        prove(&mut addresses, me, NOW);
        for port in 2..65_000 {
            addresses.credit(caller(1, port), 100, later);
            prove(&mut addresses, caller(2, port), later);
        }
        assert_eq!(addresses.proof(me, later), ProofAge::Fresh);
        assert!(addresses.evicted() > 100_000);
    }

    #[test]
    fn unproved_address_gets_one_datagram_for_one_or_three_times_its_bytes() {
        let mut addresses = Addresses::new();
        let me = caller(1, 1);
        assert_eq!(sent(&mut addresses, me, Trust::Unproved, 60), 0);
        addresses.credit(me, 1_000, NOW);
        assert_eq!(sent(&mut addresses, me, Trust::Unproved, 100), 30);
        addresses.credit(me, 76, NOW);
        assert_eq!(sent(&mut addresses, me, Trust::Unproved, 1_472), 1);
    }

    #[test]
    fn all_addresses_share_one_reserve() {
        let mut addresses = Addresses::new();
        assert_eq!([1, 2].map(|port| sent(&mut addresses, caller(1, port), Trust::Reserve, 1_472)), [256, 0]);
        assert!(addresses.may_send(caller(1, 2), Trust::Reserve, 1_472, NOW.plus(Span::secs(1))));
    }
}
