//! All servers crash under load, and one finds its journal gone, damaged or out of date. The others have the order.
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::support::Cluster;
use crate::support::network::run;
use crate::support::outage::{CUTS, Clients, journal_dir, journal_files, seeded, start_durable, wait_all_durable};

const DAMAGED: &str = "is damaged";
/// From `docs/reference/journal-format.md`.
const SECTOR: usize = 4_096;
const BLOCK_HEADER: usize = 56;

/// Crashes all servers ten times, and harms the journal of each in turn. `harm` returns what that server must log.
fn survives(mut harm: impl FnMut(&Cluster, u8, &mut fastrand::Rng) -> &'static str) {
    let mut cluster = start_durable(3, &[]);
    let mut rng = seeded();
    let mut clients = Clients::start(&cluster);
    for id in cluster.ids().cycle().take(CUTS as usize) {
        clients.survive(|| {
            cluster.kill_all();
            let logged = harm(&cluster, id, &mut rng);
            cluster.spawn_all();
            cluster.wait_log(id, logged);
        });
        wait_all_durable(&cluster);
    }
    clients.assert_one_order();
}

/// Leaves it to the protocol to cope with a journal that was set back, as when a whole host is restored.
fn forget_lineage(cluster: &Cluster, id: u8) {
    fs::remove_file(journal_dir(cluster, id).with_file_name("lineage")).unwrap();
}

#[ignore = "long"]
#[test]
fn one_journal_is_deleted() {
    survives(|cluster, id, _| {
        fs::remove_dir_all(journal_dir(cluster, id)).unwrap();
        "no saved state yet"
    });
}

#[ignore = "long"]
#[test]
fn one_journal_is_cut_at_a_random_byte() {
    survives(|cluster, id, rng| {
        let blocks = blocks(cluster, id);
        let block = &blocks[rng.usize(..blocks.len())];
        let len = block.any_byte(rng);
        println!("{} is cut to {len} bytes", block.file.display());
        File::options().write(true).open(&block.file).unwrap().set_len(len).unwrap();
        DAMAGED
    });
}

#[ignore = "long"]
#[test]
fn one_journal_has_a_flipped_bit() {
    survives(|cluster, id, rng| {
        let blocks = blocks(cluster, id);
        // The last write may have been interrupted, so only the block before it is sure to be whole.
        let [.., whole, last] = &blocks[..] else { panic!("too few blocks") };
        if rng.u8(..4) == 0 {
            // This looks like a torn tail, although the server may have voted on it.
            forget_lineage(cluster, id);
            last.flip_a_bit(rng);
            return ": recovered instance";
        }
        let synced: Vec<&Block> = blocks.iter().filter(|block| block.sequence < whole.synced).collect();
        synced[rng.usize(..synced.len())].flip_a_bit(rng);
        DAMAGED
    });
}

/// Nothing in such a journal shows that it is out of date, and its server may be a member still (R-ONE-MORE).
#[ignore = "long"]
#[test]
fn one_journal_is_restored_from_a_backup() {
    let mut cluster = start_durable(3, &[]);
    let mut clients = Clients::start(&cluster);
    for id in cluster.ids() {
        let dir = journal_dir(&cluster, id);
        let backup = cluster.file("backup");
        cluster.stop(id);
        run("cp", &["-a", dir.to_str().unwrap(), backup.to_str().unwrap()]).unwrap();
        cluster.signal(id, "-CONT");
        clients.survive(|| {
            cluster.kill_all();
            fs::remove_dir_all(&dir).unwrap();
            forget_lineage(&cluster, id);
            fs::rename(&backup, &dir).unwrap();
            cluster.spawn_all();
            cluster.wait_log(id, ": recovered instance");
        });
        wait_all_durable(&cluster);
    }
    clients.assert_one_order();
}

#[test]
fn a_cluster_of_one_refuses_to_start_with_a_damaged_journal() {
    let mut cluster = start_durable(1, &[]);
    cluster.run("order --participants 1 --timeout 60s").printed();
    cluster.kill_all();
    blocks(&cluster, 1)[0].flip_a_bit(&mut seeded());
    let files = journal_files(&cluster, 1);
    cluster.spawn_all();
    assert_eq!(cluster.ended(1).code(), Some(2));
    let log = cluster.log(1);
    assert!(log.contains(DAMAGED) && log.contains("ordain new-instance"), "{log}");
    assert_eq!(journal_files(&cluster, 1), files);
}

/// A block without its padding. Most of a journal's bytes are spare, and harm to those would test nothing.
struct Block {
    file: PathBuf,
    offset: usize,
    len: usize,
    sequence: u64,
    /// How many blocks were synced when this one was written.
    synced: u64,
}

impl Block {
    fn any_byte(&self, rng: &mut fastrand::Rng) -> u64 {
        (self.offset + rng.usize(..self.len)) as u64
    }

    fn flip_a_bit(&self, rng: &mut fastrand::Rng) {
        let file = File::options().read(true).write(true).open(&self.file).unwrap();
        let at = self.any_byte(rng);
        let mut byte = [0];
        println!("a bit is flipped at byte {at} of {}", self.file.display());
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1 << rng.u8(..8)], at).unwrap();
    }
}

/// The blocks of a journal, oldest first. Each names its own position, unlike what is left in a reused file.
fn blocks(cluster: &Cluster, id: u8) -> Vec<Block> {
    let mut blocks = Vec::new();
    for (number, file) in journal_files(cluster, id) {
        let bytes = fs::read(&file).unwrap();
        let mut offset = SECTOR;
        while let Some(header) = bytes.get(offset..offset + BLOCK_HEADER) {
            let field = |at: usize| u64::from_le_bytes(*header[at..].first_chunk().unwrap());
            if (field(40), field(48) & 0xffff_ffff) != (number, offset as u64) {
                break;
            }
            let len = BLOCK_HEADER + usize::try_from(field(48) >> 32).unwrap();
            blocks.push(Block { file: file.clone(), offset, len, sequence: field(16), synced: field(24) });
            offset += len.next_multiple_of(SECTOR);
        }
    }
    blocks
}
