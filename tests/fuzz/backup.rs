//! The file of a backup, whose checksums are right.

use ordain_journal::backup::{self, Header, Writer};
use ordain_protocol::ledger::Ledger;
use ordain_types::Instance;
use ordain_wire::snapshot::Row;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::snapshot::{self, LIMITS, MEMORY, encode};

pub(crate) fn read(bytes: &[u8]) -> bool {
    let mut file = bytes.to_vec();
    put_checksums(&mut file);
    backup::read(&file[..], 0, |bytes| bytes <= MEMORY).is_ok()
}

/// Chains the blocks as far as they go, by `docs/reference/backup-format.md`.
fn put_checksums(file: &mut [u8]) -> Option<()> {
    let mut rest = file.get_mut(8..)?;
    let mut checksum = 0;
    loop {
        let (head, after) = rest.split_first_chunk_mut::<16>()?;
        let (block, after) = after.split_at_mut_checked(u64::from_le_bytes(*head.first_chunk()?).try_into().ok()?)?;
        checksum = xxh3_64_with_seed(block, checksum);
        rest = after;
        head[8..].copy_from_slice(&checksum.to_le_bytes());
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let servers = vec![([127, 0, 0, 1], 7_101).into()];
    let header = Header { instance: Instance::new(6), servers, ..Header::default() };
    let limits = encode(&[Row::Limits(Ledger::new(LIMITS).limits_row())]);
    let file_of = |rows: Vec<u8>| {
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file, &header).unwrap();
        writer.rows(&[&limits[..], &rows].concat()).and_then(|()| writer.finish()).unwrap();
        file
    };
    snapshot::seeds().into_iter().map(file_of).collect()
}
