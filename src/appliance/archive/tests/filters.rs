//! R-FILTER: which files a search opens.
use super::*;

const FILES: u64 = 600;
const PER_FILE: u64 = 10;
const LAST: u64 = FILES * PER_FILE;
const RARE: NodeId = NodeId::new(77);

/// Like `kept`, but the numbers 15 and 5,015 are the only ones of a rare participant.
fn with_rare(order: u64) -> Vec<u8> {
    if order % 5_000 != 15 {
        return kept(order);
    }
    let head = (OrderNo::new(order), Timestamp::new(order * SECOND), tx(order));
    let part = (RARE, ParticipantSeq::new(order / 5_000 + 1));
    transaction::write(&mut [0; TRANSACTION_MAX], head, [part].into_iter(), Principal::new(9), &[7; 100]).to_vec()
}

fn many_files(filters_bytes: usize) -> (Memory, Server) {
    let files = Memory::default();
    put_file(&files, with_rare, 1..=PER_FILE);
    for file in 1..FILES {
        put_linked(&files, with_rare, file * PER_FILE + 1..=(file + 1) * PER_FILE);
    }
    let mut server = Server::new(&files, 1 << 30, None, LAST);
    server.store.filters_bytes = filters_bytes;
    server.wait(5);
    server.wait(5);
    (files, server)
}

/// The order numbers that a read finds, and how often it reads from the disk.
fn search(files: &Memory, server: &mut Server, ask: Ask) -> (Vec<u64>, u64) {
    let reads_before = files.reads();
    let chunk = server.chunk(ask);
    assert_eq!(chunk.found.presence, Presence::Held, "{ask:?}");
    let mut orders = Vec::new();
    let mut rest = &chunk.bytes[..];
    while let Some((transaction, after)) = TransactionView::split(rest).unwrap() {
        orders.push(transaction.order.get());
        rest = after;
    }
    (orders, files.reads() - reads_before)
}

fn by_id(order: u64) -> [Ask; 2] {
    let backwards = Ask::new(Lookup::Tx(tx(order)), Asker::Reader, 8_000);
    [backwards, Ask { after: Some(OrderNo::default()), ..backwards }]
}

#[test]
fn a_search_opens_only_the_files_that_may_have_its_id_or_its_participant() {
    let (files, mut server) = many_files(crate::filter::FILTERS_BYTES);
    for order in (1..=LAST).step_by(7).chain([LAST + 1, u64::MAX]) {
        for ask in by_id(order) {
            let (found, reads) = search(&files, &mut server, ask);
            assert_eq!(found, Vec::from_iter((order <= LAST).then_some(order)));
            assert!(reads < 30, "{reads} reads for {ask:?}");
        }
    }
    let rare = Ask::new(Lookup::Participant(RARE, ParticipantSeq::new(1)), Asker::Reader, 8_000);
    let (found, reads) = search(&files, &mut server, rare);
    assert!(found == [15, 5_015] && reads < 40, "{found:?} in {reads} reads");
}

#[test]
fn a_file_that_was_unreadable_for_a_moment_gets_its_filter_later() {
    let close_file_with = |server: &mut Server, order| {
        server.append(order);
        server.wait(601);
    };
    // A first run shows which name the file will have.
    let (files, mut server) = many_files(crate::filter::FILTERS_BYTES);
    close_file_with(&mut server, LAST + 1);
    let newest = names(&files, Kind::Closed).into_iter().max_by_key(|name| name.last).unwrap();

    let (files, mut server) = many_files(crate::filter::FILTERS_BYTES);
    files.set_unreadable(Some((newest, 0..u64::MAX, nix::libc::EMFILE)));
    close_file_with(&mut server, LAST + 1);
    files.set_unreadable(None);
    let [unknown, _] = by_id(u64::MAX);
    assert!(search(&files, &mut server, unknown).1 > 0, "the file has no filter yet");
    close_file_with(&mut server, LAST + 2);
    assert_eq!(search(&files, &mut server, unknown).1, 0);
}

#[test]
fn files_that_are_too_old_for_the_memory_of_the_filters_are_opened() {
    // A filter of these files has 64 bytes, so the newest 99 get one.
    let (files, mut server) = many_files(100 * 64);
    for ask in by_id(3_000) {
        let (found, reads) = search(&files, &mut server, ask);
        assert!(found == [3_000] && reads > 200, "{found:?} in {reads} reads");
    }
    let [backwards, _] = by_id(LAST - 90 * PER_FILE);
    let (found, reads) = search(&files, &mut server, backwards);
    assert!(found.len() == 1 && reads < 30, "{found:?} in {reads} reads");
}

#[test]
fn one_pass_serves_several_searches() {
    let (_files, mut server) = many_files(crate::filter::FILTERS_BYTES);
    // Each is the number with the id, and the number after which the search begins.
    let searches = [(5, 0), (3_005, 0), (3_005, 3_004), (3_005, 3_005), (3_005, 3_010), (LAST, 17), (LAST + 1, 0)];
    let asks = searches.map(|(order, after)| Ask { after: Some(OrderNo::new(after)), ..by_id(order)[0] });
    let sifted = server.store.sift(asks.into_iter());
    assert_eq!(sifted[..4], [0, 3_001, 3_001, 3_001]);
    for ((ask, sifted_before), (order, after)) in asks.into_iter().zip(sifted).zip(searches) {
        let mut chunk = Chunk::new(0);
        chunk.ask = ask;
        chunk.retained_from = OrderNo::new(LAST + 1);
        assert!(server.store.read_within(&mut chunk, None, sifted_before, &mut 8).is_none(), "{ask:?}");
        let found = TransactionView::split(&chunk.bytes).unwrap().map(|(transaction, _)| transaction.order.get());
        assert_eq!(found, (after + 1..=LAST).contains(&order).then_some(order), "{ask:?}");
        assert_eq!(chunk.found.presence, Presence::Held, "{ask:?}");
    }
}
