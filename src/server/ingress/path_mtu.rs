//! The hosts of clients to which the kernel has refused a datagram as too long, and the size that reaches each.
//!
//! **Why.** A client says what reaches it only if it is new enough and has noticed. Others get short datagrams this way.
//! **Limits**: [`ROWS`] hosts, for [`TTL`] each. A host that is pushed out gets one more datagram in fragments.
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use crate::types::{LocalTime, Span};

const ROWS: usize = 512;
const TTL: Span = Span::secs(60);

#[derive(Clone, Copy, Default)]
struct Row {
    hash: u64,
    until: LocalTime,
    bytes: u16,
}

pub(super) struct NarrowPaths {
    secret: RandomState,
    rows: Box<[Row]>,
    /// When the last row expires. Where no path is narrow, nothing is looked up.
    until: LocalTime,
}

impl NarrowPaths {
    pub(super) const BYTES: usize = ROWS * size_of::<Row>();

    pub(super) fn new() -> Self {
        let rows = vec![Row::default(); ROWS].into_boxed_slice();
        Self { secret: RandomState::new(), rows, until: LocalTime::default() }
    }

    fn find(&self, host: IpAddr) -> (usize, u64) {
        let hash = self.secret.hash_one(host);
        (usize::try_from(hash % ROWS as u64).unwrap_or(0), hash)
    }

    pub(super) fn note(&mut self, host: IpAddr, bytes: usize, now: LocalTime) {
        let (at, hash) = self.find(host);
        self.until = now.plus(TTL);
        self.rows[at] = Row { hash, until: self.until, bytes: u16::try_from(bytes).unwrap_or(u16::MAX) };
    }

    /// The longest datagram for a client that has `stated` this limit itself.
    #[inline]
    pub(super) fn room(&self, host: IpAddr, stated: Option<u16>, now: LocalTime) -> Option<u16> {
        if now >= self.until {
            return stated;
        }
        let (at, hash) = self.find(host);
        let known = Some(self.rows[at]).filter(|row| row.hash == hash && now < row.until);
        known.map(|row| row.bytes).into_iter().chain(stated).min()
    }
}
