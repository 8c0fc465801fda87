//! Stored orders have these messages, so their bytes must never change.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::*;

const IDS: [[u8; 4]; 2] = [[7, 0, 0, 0], [8, 0, 0, 0]];
const ORDER: OrderNo = OrderNo::new(9);
const YES: Entry<'_> = Entry {
    order: ORDER,
    calls: 1,
    participants: Participants::held(&IDS),
    answer: Answer::Yes { digest: 5, verdict: None },
    is_kept: true,
    is_news: false,
    read: VerdictsRead { givers: 0, hash: 0 },
    strangers: 0,
};
const LOCAL: Entry<'_> = Entry { participants: Participants::held(&[]), ..YES };

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

/// The bytes of fields: a letter, a hexadecimal string after `x`, a text after `'`, or a number of 8 bytes.
fn layout(fields: &str) -> Vec<u8> {
    let field = |field: &str| match field.split_at(1) {
        ("x", hex) => (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect(),
        ("'", text) => [&u16::try_from(text.len()).unwrap().to_le_bytes(), text.as_bytes()].concat(),
        _ => field.parse::<u64>().map_or_else(|_| field.as_bytes().to_vec(), |word| word.to_le_bytes().to_vec()),
    };
    fields.split(' ').flat_map(field).collect()
}

fn entries() -> Vec<(Entry<'static>, &'static str)> {
    let undone = Entry { is_kept: false, ..LOCAL };
    let answer = Answer::Yes { digest: 5, verdict: Some(b"ok") };
    let full = Entry { answer, is_news: true, read: VerdictsRead { givers: 1, hash: 6 }, strangers: 2, ..YES };
    vec![
        (YES, "x04 9 x020700000008000000 5"),
        (full, "x7c 9 x020700000008000000 1 6 2 5 'ok"),
        (Entry { calls: 3, ..LOCAL }, "x04 9 x00 x0300 5"),
        (Entry { answer: Answer::No("no"), ..undone }, "x01 9 x00 x0100 'no"),
        (Entry { answer: Answer::Missing, ..undone }, "x02 9 x00 x0100"),
        (Entry { answer: Answer::Abandon("gone"), ..undone }, "x03 9 x00 x0100 'gone"),
    ]
}

fn notes() -> Vec<(Note<'static>, &'static str)> {
    let giver = NodeId::new(7);
    let failed = |cause| Note::Failed(Failure { call: 1, order: ORDER, service: giver, replica: "a", cause });
    let verdict = |verdict| Note::Verdict { order: ORDER, giver, verdict };
    vec![
        (failed(FailureCause::Reason("no")), "F 1 9 x07000000 'a x00 'no"),
        (failed(FailureCause::Passed { after: OrderNo::new(2), through: ORDER }), "F 1 9 x07000000 'a x01 2 9"),
        (failed(FailureCause::Stranger(NodeId::new(8))), "F 1 9 x07000000 'a x02 x08000000"),
        (failed(FailureCause::TooManyVerdicts), "F 1 9 x07000000 'a x03"),
        (verdict(Verdict::Given(b"ok")), "V 9 x07000000 x00 'ok"),
        (verdict(Verdict::Absent), "V 9 x07000000 x01"),
        (verdict(Verdict::Unknown), "V 9 x07000000 x02"),
        (Note::Stale(ORDER), "T 9"),
        (Note::Skipped(1, 2), "S 1 2"),
        (Note::Vetoed(3), "O 3"),
        (Note::Hint { order: ORDER, giver, hint: Hint::Yes(Verdict::Absent) }, "Y 9 x07000000 x01"),
        (Note::Hint { order: ORDER, giver, hint: Hint::No }, "N 9 x07000000"),
    ]
}

fn vote<'a>(replica: &'a str, entries: &'a [u8]) -> Message<'a> {
    Message::Vote(Vote { replica, after: 1, checksum: 2, entries: List::trusted(entries) })
}

/// Calls `check` with a message of each kind, and with its bytes.
fn for_each_message(mut check: impl FnMut(Message<'_>, &[u8])) {
    let entry_fields = entries().iter().map(|(_, fields)| *fields).collect::<Vec<_>>().join(" ");
    let note_fields = notes().iter().map(|(_, fields)| *fields).collect::<Vec<_>>().join(" ");
    let (entries, notes) = (layout(&entry_fields), layout(&note_fields));
    let standing = Standing { decided: 2, checksum: 3, skipped: 4, base: ORDER, pending: 5, awaited: 6 };
    let decision = Decision { after: 1, standing, notes: List::trusted(&notes) };
    let veto = Message::Veto { call: 1, order: ORDER, participants: YES.participants, reason: "hangs" };
    let ranges = written(|bytes| Range { table: "t", rows: "all" }.write(bytes));
    let compare = Compare { replica: "a", follows: 1, from: "s", to: "u", ranges: List::trusted(&ranges) };
    let hashes = Hashes { replica: "a", request: 1, cost_ns: 2, hashes: Some(&[[3, 0, 0, 0, 0, 0, 0, 0]]) };
    for (message, fields) in [
        (Message::Hello { replica: "a", process: 1 }, "H 'a 1"),
        (Message::Rival(1), "R 1"),
        (vote("a", &entries), &format!("V 'a 1 2 {entry_fields}")),
        (Message::Skip { decided: 1, through: 2, order: ORDER }, "S 1 2 9"),
        (Message::Doubt { replica: "a", call: 1 }, "D 'a 1"),
        (Message::Overruled { replica: "a", by: "b" }, "U 'a 'b"),
        (Message::Compare(compare), "C 'a 1 's 'u 't 'all"),
        (Message::Hashes(hashes), "K 'a 1 2 x01 3"),
        (Message::Hashes(Hashes { hashes: None, ..hashes }), "K 'a 1 2 x00"),
        (veto, "F 1 9 x020700000008000000 'hangs"),
        (Message::Observers(NodeId::new(7), NodeId::new(8)), "O x07000000 x08000000"),
        (Message::Decision(decision), &format!("= 1 2 3 4 9 x0500 6 {note_fields}")),
    ] {
        check(message, &layout(&format!("xff766f74659c17e5 x02 {fields}")));
    }
}

#[test]
fn every_message_entry_and_note_has_its_documented_layout() {
    for (entry, fields) in entries() {
        assert_eq!(written(|bytes| entry.write(bytes)), layout(fields), "{entry:?}");
        assert!(List::<Entry<'_>>::parse(&layout(fields)).unwrap().eq([entry]));
    }
    for (note, fields) in notes() {
        assert_eq!(written(|bytes| note.write(bytes)), layout(fields), "{note:?}");
        assert!(List::<Note<'_>>::parse(&layout(fields)).unwrap().eq([note]));
    }
    for_each_message(|message, bytes| {
        assert_eq!(written(|bytes| message.write(bytes)), bytes, "{message:?}");
        assert_eq!(Message::parse(bytes), Some(message));
        assert_eq!(may_give_role(bytes), matches!(message, Message::Hello { .. } | Message::Observers(..)));
    });
}

#[test]
fn a_damaged_message_is_refused_or_is_exactly_another() {
    for_each_message(|_, bytes| {
        assert_eq!(Message::parse(&[bytes, &[0]].concat()), None);
        let cut = (0..bytes.len()).map(|len| bytes[..len].to_vec());
        let flipped = (0..8 * bytes.len()).map(|bit| {
            let mut damaged = bytes.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            damaged
        });
        for damaged in cut.chain(flipped) {
            let Some(message) = Message::parse(&damaged) else { continue };
            assert_eq!(written(|bytes| message.write(bytes)), damaged);
        }
    });
}

#[test]
fn an_entry_that_contradicts_itself_is_invalid() {
    for entry in [
        Entry { answer: Answer::No("no"), ..YES },
        Entry { calls: 0, ..LOCAL },
        Entry { calls: 2, is_kept: false, ..LOCAL },
        Entry { strangers: 0b100, ..YES },
        Entry { read: VerdictsRead { givers: 1, hash: 0 }, ..LOCAL },
        Entry { participants: Participants::held(&[IDS[0]; 2]), ..YES },
    ] {
        assert_eq!(List::<Entry<'_>>::parse(&written(|bytes| entry.write(bytes))), None, "{entry:?}");
    }
    // These have flags that no replica sets: an unknown one, a verdict without a yes, and a mask without a bit.
    for fields in ["x84 9 x00 x0100 5", "x11 9 x00 x0100 'no", "x44 9 x00 x0100 0 5"] {
        assert_eq!(List::<Entry<'_>>::parse(&layout(fields)), None, "{fields}");
    }
}

#[test]
fn the_longest_vote_is_the_longest_message() {
    let parsed_len = |name_len: usize, entries_len: usize| {
        let verdict = vec![0; VERDICT_MAX];
        let with = |len: usize| Entry { answer: Answer::Yes { digest: 5, verdict: Some(&verdict[..len]) }, ..LOCAL };
        let mut entries = written(|bytes| with(VERDICT_MAX).write(bytes));
        let head_len = entries.len() - VERDICT_MAX;
        with(entries_len - entries.len() - head_len).write(&mut entries);
        let bytes = written(|bytes| vote(&"a".repeat(name_len), &entries).write(bytes));
        Message::parse(&bytes).map(|_| bytes.len())
    };
    assert_eq!(parsed_len(REPLICA_NAME_MAX, ENTRIES_BYTES_MAX), Some(MESSAGE_MAX));
    assert_eq!(parsed_len(REPLICA_NAME_MAX + 1, ENTRIES_BYTES_MAX), None);
    assert_eq!(parsed_len(REPLICA_NAME_MAX, ENTRIES_BYTES_MAX + 1), None);
}

#[test]
fn the_hash_of_the_verdicts_read_tells_them_apart_in_any_order() {
    let none = VerdictsRead::default();
    let kinds = [Verdict::Given(b""), Verdict::Given(b"1"), Verdict::Absent, Verdict::Unknown];
    let mut hashes: Vec<_> = [0, 63].iter().flat_map(|seat| kinds.map(|kind| none.with(*seat, kind).hash)).collect();
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 8);
    assert_eq!(none.with(0, kinds[1]).with(2, kinds[2]), none.with(2, kinds[2]).with(0, kinds[1]));

    let documented = blake3::hash(&layout("2 x00 x31"));
    assert_eq!(none.with(2, kinds[1]).hash.to_le_bytes(), documented.as_bytes()[..8]);
}
