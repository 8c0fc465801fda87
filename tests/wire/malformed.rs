//! Bytes that no sender of ours writes, under a MAC that would be valid: every truncation, flipped bits, garbage.
//! Parsing never panics, and what it accepts can be read to its end.

use fastrand::Rng;
use ordain_types::SERVERS_MAX;
use ordain_wire::frame::{EntryView, FRAME_HEAD_LEN, FrameView, TS_MAX};
use ordain_wire::{BodyWriter, WireError};

use crate::readers::{read_peer, read_to_client, read_to_server};
use crate::samples::{config, each_peer_message, frame, header, peer_bodies, to_client, to_server};

/// A seeded generator that, if the test fails, says how to run it again.
struct Seeded {
    seed: u64,
    test: &'static str,
    rng: Rng,
}

impl Seeded {
    fn new(test: &'static str) -> Self {
        let seed =
            std::env::var("ORDAIN_SEED").map_or(20_260_701, |seed| seed.parse().expect("ORDAIN_SEED is a number"));
        Self { seed, test, rng: Rng::with_seed(seed) }
    }
}

impl Drop for Seeded {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "reproduce: ORDAIN_SEED={} cargo test --test wire -- --exact malformed::{}",
                self.seed, self.test
            );
        }
    }
}

/// A parser for one kind of body, which must survive any input.
type Read = fn(&[u8]) -> Result<usize, WireError>;
fn all() -> Vec<(Read, Vec<u8>)> {
    let peers = peer_bodies().into_iter().map(|body| (read_peer as Read, body));
    let clients = to_server().into_iter().map(|(_, body)| (read_to_server as Read, body));
    let servers = to_client().into_iter().map(|(_, body)| (read_to_client as Read, body));
    peers.chain(clients).chain(servers).collect()
}

#[test]
fn every_truncation_is_refused() {
    for (read, body) in all() {
        assert!(read(&body).is_ok());
        for end in 1..body.len() {
            assert!(read(&body[..end]).is_err(), "{end} of {body:02x?}");
        }
        assert_eq!(read(&[]), Ok(0));
    }
}

#[test]
fn payload_cut_or_grown_with_its_length_is_refused() {
    for (read, body) in all() {
        let payload = body.len() - 4;
        for length in (0..payload).chain([payload + 1]) {
            let mut cut = body.clone();
            cut.resize(4 + length, 0);
            cut[2..4].copy_from_slice(&u16::try_from(length).unwrap().to_le_bytes());
            let fault = matches!(cut[0], 0x42 | 0x48);
            // What follows a SNAP's head is read row by row, and each row is refused by itself.
            let snap = cut[0] == 0x17 && length >= 32;
            // LOOK and PROBE have padding of any length, and a STATE's metrics run to its end.
            let long = [(0x4f, 4), (0x28, 8), (0x6f, 28)];
            // So do the bytes of a page of transactions.
            let page = cut[0] == 0x6a && length >= 42;
            let open = page || long.into_iter().any(|(kind, least)| cut[0] == kind && length >= least);
            // A MISSING may have fewer ranges.
            let ranges = cut[0] == 0x73 && [8, 12].contains(&length);
            assert_eq!(read(&cut).is_ok(), fault || snap || open || ranges, "{length} of {body:02x?}");
        }
    }
}

#[test]
fn every_single_bit_is_survived() {
    for (read, body) in all() {
        for bit in 0..8 * body.len() {
            let mut flipped = body.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let _ = read(&flipped);
        }
    }
}

#[test]
fn random_damage_is_survived() {
    let mut seeded = Seeded::new("random_damage_is_survived");
    let rng = &mut seeded.rng;
    let bodies = all();
    let mut accepted = 0;
    for _ in 0..100_000 {
        let (read, body) = &bodies[rng.usize(..bodies.len())];
        let mut body = body.clone();
        if rng.u8(..4) == 0 {
            let (_, other) = &bodies[rng.usize(..bodies.len())];
            body.extend_from_slice(other);
        }
        for _ in 0..rng.usize(1..6) {
            let at = rng.usize(..body.len());
            match rng.u8(..4) {
                0 => body[at] ^= 1 << rng.u8(..8),
                1 => body[at] = rng.u8(..),
                2 => body[at] = [0, 1, 64, 65, 255][rng.usize(..5)],
                _ => body.truncate(at.max(1)),
            }
        }
        accepted += usize::from(read(&body).is_ok());
    }
    assert!(accepted > 10_000, "damage in plain numbers is accepted: {accepted}");
}

#[test]
fn garbage_is_survived() {
    let mut seeded = Seeded::new("garbage_is_survived");
    let rng = &mut seeded.rng;
    for _ in 0..50_000 {
        let kind = [rng.u8(1..25), rng.u8(0x40..0x46), rng.u8(0x60..0x73), rng.u8(..)][rng.usize(..4)];
        let length = rng.usize(..200);
        let mut body = vec![kind, 0];
        body.extend_from_slice(&u16::try_from(length).unwrap().to_le_bytes());
        body.extend((0..length).map(|_| if rng.bool() { 0 } else { rng.u8(..) }));
        for read in [read_peer, read_to_server, read_to_client] {
            let _ = read(&body);
        }
        let _ = FrameView::again(&body).map(|view| view.entries().count());
        let offset = rng.usize(..300);
        let _ = EntryView::at(&body, offset).map(|(entry, _)| entry.participants.iter().count());
    }
}

/// The payload of a valid message with one change, parsed as a peer's body.
fn changed(payload: &[u8], kind: u8, change: impl FnOnce(&mut Vec<u8>)) -> Result<usize, WireError> {
    let mut payload = payload.to_vec();
    change(&mut payload);
    let mut body = vec![kind, 0];
    body.extend_from_slice(&u16::try_from(payload.len()).unwrap().to_le_bytes());
    body.extend(payload);
    read_peer(&body)
}

#[test]
fn frame_rules_are_checked_and_the_error_says_what_clashes() {
    let bytes = frame();
    let first = FRAME_HEAD_LEN;
    let second = FRAME_HEAD_LEN + 64;
    let frame = |change: fn(&mut Vec<u8>)| changed(&bytes, 2, change);
    assert_eq!((first, second), (24, 88));
    assert_eq!(frame(|_| ()), Ok(1));
    let equal = Err(WireError::EntryOrder { index: 1, delta: 0, before: 0 });
    assert_eq!(frame(|p| p[88] = 0), equal);
    assert_eq!(frame(|p| p[24] = 2), Err(WireError::EntryOrder { index: 0, delta: 2, before: 0 }));
    assert_eq!(frame(|p| p[84] = 1), Err(WireError::ParticipantTwice { index: 0, id: 1 }));
    let count = Err(WireError::Range { kind: 2, field: "entries", value: 0, low: 1, high: 65535 });
    assert_eq!(frame(|p| p[2] = 0), count);
    assert_eq!(frame(|p| p[2] = 1), Err(WireError::Long { kind: 2, want: 88, got: 148 }));
    assert_eq!(frame(|p| p[2] = 3), Err(WireError::Short { kind: 2, need: 204, got: 148 }));
    for n in [0, 65] {
        let mut payload = bytes.clone();
        payload[76] = n;
        let wanted = WireError::Range { kind: 2, field: "participants", value: n.into(), low: 1, high: 64 };
        assert_eq!(FrameView::parse(&payload), Err(wanted));
    }
    assert!(frame(|p| p[8] = 0).is_err(), "frame number 0");
    assert!(frame(|p| p[52] = 0).is_err(), "request number 0");
    assert!(frame(|p| p[16..24].fill(0xff)).is_err(), "time beyond the end");
    assert!(frame(|p| p[0] = 7).is_err(), "an index that no server has");
}

#[test]
fn configuration_rules_are_checked() {
    let view_buf = &mut [0; ordain_wire::config::CONFIG_LEN_MAX];
    let bytes = config().view_in(view_buf).bytes().to_vec();
    let config = |change: fn(&mut Vec<u8>)| changed(&bytes, 8, change);
    assert_eq!(config(|_| ()), Ok(1));
    assert_eq!(config(|p| p[62 + 1] = 0), Err(WireError::Rows { first: 1, second: 2 }), "two open at a place");
    assert_eq!(config(|p| p[84 + 2] = 1), Err(WireError::Rows { first: 1, second: 2 }), "a stream twice");
    assert!(config(|p| p[40 + 2] = 4).is_err(), "g above e");
    assert!(config(|p| p[40] = 3).is_err(), "a place that is none of the n");
    assert!(config(|p| p[4] = 0).is_err() && config(|p| p[4] = 8).is_err());
    assert!(config(|p| p[5] = 7).is_err(), "more rows than two a place");
}

#[test]
fn lists_longer_than_servers_are_refused() {
    let mut buf = [0; 400];
    let mut body = BodyWriter::new(&mut buf);
    header().put(&mut body).unwrap();
    let payload = body.bytes()[4..].to_vec();
    let many = u8::try_from(SERVERS_MAX).unwrap() + 1;
    let grown = changed(&payload, 1, |p| {
        p[4] = many;
        p.resize(72 + 8 * usize::from(many) + 24, 0);
    });
    assert_eq!(grown, Err(WireError::Range { kind: 1, field: "acks", value: 8, low: 0, high: 7 }));
}

#[test]
fn a_timing_that_names_an_eighth_server_is_refused() {
    for at in 48..51 {
        let (_, mut body) = to_client().into_iter().find(|(name, _)| *name == "TIMING").unwrap();
        body[4 + at] = 0x80;
        assert!(read_to_client(&body).is_err(), "byte {at}");
    }
}

#[test]
fn a_backlog_with_an_unknown_action_or_an_unused_field_is_refused() {
    let set = |samples: Vec<(&str, Vec<u8>)>, name: &str, at: usize, byte: u8| {
        let (_, mut body) = samples.into_iter().find(|(sample, _)| *sample == name).unwrap();
        body[4 + at] = byte;
        body
    };
    for (name, at, byte) in
        [("show", 8, 0), ("show", 8, 6), ("show", 9, 1), ("list", 17, 1), ("remove", 9, 1), ("ack", 17, 1)]
    {
        assert!(read_to_server(&set(to_server(), &format!("BACKLOG {name}"), at, byte)).is_err(), "{name}, byte {at}");
    }
    for (at, byte) in [(4, 200), (5, 2), (6, 0), (6, 2)] {
        assert!(read_to_client(&set(to_client(), "BACKLOGS", at, byte)).is_err(), "byte {at}");
    }
}

#[test]
fn unknown_messages_are_named() {
    assert_eq!(read_peer(&[99, 0, 0, 0]), Err(WireError::Unknown { kind: 99 }));
    assert_eq!(read_to_server(&[0x62, 0, 0, 0]), Err(WireError::Unknown { kind: 0x62 }), "a server's message");
    assert_eq!(read_to_client(&[0x42, 0, 0, 0]), Err(WireError::Unknown { kind: 0x42 }), "a client's message");
    assert_eq!(read_peer(&[5, 1, 0, 0]), Err(WireError::Aux { kind: 5, aux: 1 }));
    assert_eq!(read_peer(&[5, 0, 9]), Err(WireError::Head { left: 3 }));
    assert_eq!(read_peer(&[5, 0, 9, 0, 1]), Err(WireError::Overrun { kind: 5, length: 9, left: 1 }));
}

/// A server that accepted a timestamp near the maximum would run out of timestamps.
#[test]
fn time_stamps_near_the_end_of_time_are_refused() {
    let mut payload = frame();
    assert!(FrameView::parse(&payload).is_ok());
    for base in [u64::MAX, u64::MAX - (1 << 33), (1 << 63) + 1, TS_MAX] {
        payload[16..24].copy_from_slice(&base.to_le_bytes());
        assert!(matches!(FrameView::parse(&payload), Err(WireError::Range { field: "base ts", .. })), "{base}");
    }
}

#[test]
fn what_a_clock_cannot_say_is_refused() {
    let mut syncs = Vec::new();
    each_peer_message(|name, message| {
        if name == "SYNC" {
            let mut buf = [0; 100];
            let mut body = BodyWriter::new(&mut buf);
            message.put(&mut body).unwrap();
            syncs.push(body.bytes()[4..].to_vec());
        }
    });
    let sync = |change: fn(&mut Vec<u8>)| changed(&syncs[0], 26, change);
    assert_eq!(sync(|_| ()), Ok(1));
    assert_eq!(sync(|p| p[32..40].fill(0xff)).map_err(|error| matches!(error, WireError::Range { .. })), Err(true));
    assert!(sync(|p| p[48] = 7).is_err(), "an index that no server has");
    assert!(sync(|p| p[49] = 2).is_err(), "a flag that is none");
    assert!(sync(|p| p[51] = 1).is_err(), "reserved");
}

#[test]
fn unknown_flags_and_kinds_of_subscriptions_and_pages_are_refused() {
    // The message type, and a byte of the payload with a value that it may not have.
    let wrong = [(0x49, 4, 4), (0x49, 6, 0), (0x4a, 4, 1), (0x4a, 5, 2), (0x6a, 4, 16), (0x6a, 5, 1)];
    for (kind, at, value) in wrong {
        let (read, mut body) = all().into_iter().find(|(_, body)| body[0] == kind).unwrap();
        body[4 + at] = value;
        assert!(read(&body).is_err(), "{body:02x?}");
    }
    let (_, mut body) = to_server().into_iter().find(|(name, _)| *name == "SUBSCRIBE participant").unwrap();
    body[4 + 4] = 3;
    assert!(read_to_server(&body).is_err(), "the whole order, and a participant");
}
