//! Reads the requests of each client datagram at most once, however late a copy of it comes (R-CONNECTION).
//!
//! **Why.** A client that sent a request once and is refused concludes that the request has no place. So no process may
//! admit a copy, and none may refuse a copy of what another has admitted.
//! **How.** Each validated address has a connection id that no other row or process has, and a replay window over its
//! packet numbers (RFC 4303). Whatever forgets the window, a restart or an eviction, also ends the id.
//! **Limits**: a datagram that [`WINDOW`] others have overtaken counts as lost.
use ordain_types::mutate;
use ordain_wire::connection::Packet;

const WINDOW: u64 = u128::BITS as u64;

/// What is known of a client's datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Never,
    Before,
    /// It has another connection id, or is below the window.
    Unknown,
}

/// The connection of one validated address.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplayWindow {
    pub(super) id: u64,
    pub(super) highest: u64,
    /// Bit k: the number `highest - k` has come. Two words, so that a row needs no padding.
    seen: [u64; 2],
    /// The highest number whose requests were passed on. Datagrams can overtake each other in the `backlog` too.
    passed_on: u64,
}

impl ReplayWindow {
    pub(super) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// How many datagrams are missing between the newest so far and this one. A new connection may begin anywhere.
    #[inline(always)]
    pub(super) const fn skipped_by(&self, packet: Packet) -> u64 {
        let is_continued = packet.connection == self.id && self.highest > 0;
        if is_continued { packet.number.saturating_sub(self.highest + 1) } else { 0 }
    }

    /// Judges a datagram, and remembers it.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the two halves")]
    pub(super) fn insert(&mut self, packet: Packet) -> Seen {
        let ahead = packet.number.saturating_sub(self.highest);
        let behind = self.highest.saturating_sub(packet.number);
        if packet.connection != self.id || behind >= WINDOW {
            mutate!(CheckConnection if packet.connection != 0 => return Seen::Never);
            return Seen::Unknown;
        }
        let old = u128::from(self.seen[1]) << 64 | u128::from(self.seen[0]);
        // Slide the window up to this packet, if it is the newest.
        let before = if ahead < WINDOW { old << ahead } else { 0 };
        let after = before | 1 << behind;
        self.highest += ahead;
        self.seen = [after as u64, (after >> 64) as u64];
        mutate!(DropDuplicates => return Seen::Never);
        if after == before { Seen::Before } else { Seen::Never }
    }

    /// Notes that a datagram's requests are passed on now. Returns whether those of a later one went first.
    #[inline]
    pub(super) fn pass_on(&mut self, packet: Packet) -> bool {
        if packet.connection != self.id {
            // Its window is gone, so nothing shows that it was not overtaken.
            return true;
        }
        self.passed_on = self.passed_on.max(packet.number);
        packet.number < self.passed_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_new_once_in_any_order_and_only_under_its_id() {
        let mut window = ReplayWindow::new(7);
        let mut random = fastrand::Rng::with_seed(1);
        let mut packets: Vec<_> = (1..2_000).map(|number| Packet { connection: 7, number }).collect();
        for chunk in packets.chunks_mut(128) {
            random.shuffle(chunk);
        }
        for (at, packet) in packets.iter().enumerate() {
            assert_eq!(window.insert(Packet { connection: 8, ..*packet }), Seen::Unknown);
            assert_eq!(window.insert(*packet), Seen::Never);
            assert_ne!(window.insert(packets[random.usize(0..=at)]), Seen::Never);
        }
        let seen = [9_000, 9_000, 8_873, 8_872].map(|number| window.insert(Packet { connection: 7, number }));
        assert_eq!(seen, [Seen::Never, Seen::Before, Seen::Never, Seen::Unknown]);
    }

    #[test]
    fn a_datagram_is_overtaken_once_a_later_one_was_passed_on() {
        let mut window = ReplayWindow::new(7);
        let passed = [(7, 1), (7, 3), (7, 2), (8, 9), (7, 4)];
        let overtaken = passed.map(|(connection, number)| window.pass_on(Packet { connection, number }));
        assert_eq!(overtaken, [false, false, true, true, false]);
    }
}
