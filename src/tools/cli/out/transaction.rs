//! Formats a transaction as one line, the same for `ordain query` and `ordain journal export`.

use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ordain_client::query::write_place;
use ordain_wire::transaction::TransactionView;

use super::Broken;

const GROWS: &str = "a vector takes every write";

/// Prints what [`write_line`] has written. That has no control characters, so it need not be searched for any.
pub(crate) fn print_lines(text: &[u8]) -> Result<(), Broken> {
    debug_assert!(text.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n')), "the lines are printable ASCII");
    super::write_stdout(text)
}

pub(crate) fn write_line(transaction: &TransactionView<'_>, json: bool, text: &mut Vec<u8>) {
    if json { write_json(transaction, text) } else { write_text(transaction, text) }
}

fn write_json(transaction: &TransactionView<'_>, text: &mut Vec<u8>) {
    write_place(text, transaction.order, transaction.ts, transaction.tx, transaction.parts());
    if let Some(sender) = transaction.sender {
        write!(text, r#","sender":"{sender}","data":"{}""#, STANDARD.encode(transaction.data)).expect(GROWS);
    }
    text.extend_from_slice(b"}\n");
}

/// Data is anybody's bytes, so all but printable ASCII is escaped: it cannot forge a line or control the terminal.
fn write_text(transaction: &TransactionView<'_>, text: &mut Vec<u8>) {
    let TransactionView { order, ts, tx, data, .. } = transaction;
    write!(text, "{order:>10}  {ts}  {tx} ").expect(GROWS);
    for (id, seq) in transaction.parts() {
        write!(text, " {id}:{seq}").expect(GROWS);
    }
    if !data.is_empty() {
        write!(text, "  \"{}\"", data.escape_ascii()).expect(GROWS);
    }
    text.push(b'\n');
}
