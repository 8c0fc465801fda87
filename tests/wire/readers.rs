//! Parses a body, and reads all of it: what a parser accepts must keep its promises. The fuzzer uses these too.

use ordain_types::SessionId;
use ordain_wire::answer::AnswerView;
use ordain_wire::answer_run::AnswerRun;
use ordain_wire::bulk::PAD;
use ordain_wire::client::{ToClient, ToServer, parse_to_client, parse_to_server};
use ordain_wire::peer::PeerMessage;
use ordain_wire::{BodyWriter, WireError, peer};

/// A well-formed body without its PAD messages, which a receiver skips.
fn without_pad(mut body: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    while let [kind, aux, low, high, ..] = *body {
        let (message, rest) = body.split_at(4 + usize::from(u16::from_le_bytes([low, high])));
        if (kind, aux) != (PAD, 0) {
            kept.extend(message);
        }
        body = rest;
    }
    [&kept, body].concat()
}

/// Reads all there is; accepted bytes are exactly what a sender would have written.
pub(crate) fn read_peer(body: &[u8]) -> Result<usize, WireError> {
    let mut buf = vec![0; body.len()];
    let mut again = BodyWriter::new(&mut buf);
    let mut messages = 0;
    for message in peer::messages(body) {
        let message = message?;
        messages += 1;
        if let PeerMessage::Frame(frame) = message {
            assert_eq!(frame.entries().count(), usize::from(frame.count()));
            assert!(frame.entries().is_sorted_by(|a, b| a.ts < b.ts));
            assert_eq!(frame.entries().last().map(|entry| entry.ts), Some(frame.last_ts()));
        }
        message.put(&mut again).unwrap();
    }
    assert_eq!(again.bytes(), without_pad(body), "accepted what no sender writes");
    Ok(messages)
}

fn read_answer(view: &AnswerView<'_>) -> usize {
    assert_eq!(view.parts().count(), usize::from(view.count()));
    assert!(view.bits() != 0 && view.first() + view.count() <= view.total());
    view.parts().map(|part| part.history.iter().count()).sum()
}

/// Reads all answers, whose numbers count up.
fn read_answer_run(mut run: AnswerRun<'_>) -> usize {
    let first = run.next_answer().expect("a run has an answer");
    let mut before = first.head();
    let mut steps = read_answer(&first);
    while let Some(view) = run.next_answer() {
        let head = view.head();
        assert!(head.request > before.request && head.order > before.order && head.ts > before.ts);
        assert!(view.is_whole() && !head.provisional);
        steps += read_answer(&view);
        before = head;
    }
    assert!(run.is_empty());
    steps
}

pub(crate) fn read_to_client(body: &[u8]) -> Result<usize, WireError> {
    let messages = parse_to_client(body, SessionId::default())?;
    Ok(messages
        .map(|(_, message)| match message {
            ToClient::Answer(view) | ToClient::Corrected(view) => read_answer(&view),
            ToClient::Answers(run) => read_answer_run(run),
            ToClient::Backlogs(view) => view.states().count(),
            ToClient::Timing(timing) => (timing.slow_links | timing.slow_disks | timing.slow_peers).into_iter().count(),
            ToClient::Missing(missing) => missing.ranges().count(),
            ToClient::BackupRows(view) => view.rows.len(),
            ToClient::Records(view) => {
                assert_eq!(view.records().count(), usize::from(view.count()));
                view.records().map(|record| record.parts().count()).sum()
            }
            _ => 1,
        })
        .sum())
}

pub(crate) fn read_to_server(body: &[u8]) -> Result<usize, WireError> {
    let messages = parse_to_server(body, SessionId::default())?;
    Ok(messages
        .map(|(_, message)| match message {
            ToServer::Request(request) => {
                assert!((1..=64).contains(&request.participants.len()) && request.depth <= 16);
                assert!(request.participants.repeated().is_none() && request.request.get() > 0);
                request.participants.iter().count()
            }
            ToServer::Send(send) => {
                assert!((1..=64).contains(&send.request.participants.len()));
                assert!(
                    send.offset + send.bytes.len() <= send.total && send.total <= 64_000 && send.bytes.len() <= 1024
                );
                send.bytes.len()
            }
            ToServer::Open(open) => open.name.len(),
            _ => 1,
        })
        .sum())
}
