//! The parts of an entry's way: which source files each has, and which file states its budget.
//!
//! **Invariants**: every file of `src/` belongs to a part, and every path here exists. `tests/tidy.rs` and `budget` check
//! both, so no cost leaves its budget when a file is added, split or renamed.
//! **Not here**: counting (`stages`), judging (`budget`).
use std::path::Path;

/// A part of the work.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// The file that states its budget; `None` if its cost depends on the processor.
    pub(crate) budget_in: Option<&'static str>,
    /// Files and folders under `src/`, with white space between them. A folder ends in `/`.
    paths: &'static str,
}

/// The part that also has the other crates on an entry's way, since they all work on its tags.
pub(crate) const TAGS: &str = "seal_and_open";

pub(crate) const PARTS: &[Part] = &[
    Part { name: TAGS, budget_in: None, paths: "keys/ wire/auth.rs wire/envelope.rs wire/bulk.rs" },
    Part { name: "client", budget_in: Some("src/client/machine/mod.rs"), paths: "client/" },
    Part {
        name: "parse_request",
        budget_in: Some("src/server/ingress.rs"),
        paths: "wire/client.rs wire/participants.rs wire/serial.rs wire/since.rs server/ingress.rs
                server/ingress/packets.rs server/slots.rs",
    },
    Part {
        name: "admit",
        budget_in: Some("src/protocol/admit.rs"),
        paths: "flow/ protocol/admit.rs protocol/answer.rs protocol/once.rs protocol/provisional.rs
                server/ingress/ server/allowed.rs server/crowd.rs server/key_use.rs server/weights.rs wire/proof.rs",
    },
    Part {
        name: "stamp_and_frame",
        budget_in: Some("src/wire/builder.rs"),
        paths: "wire/builder.rs protocol/hlc.rs protocol/inflight.rs protocol/machine.rs",
    },
    Part {
        name: "accept_frame",
        budget_in: Some("src/protocol/stream.rs"),
        paths: "wire/frame.rs wire/frame/since.rs protocol/stream.rs protocol/stream/ protocol/store.rs",
    },
    Part {
        name: "header_make_and_take",
        budget_in: Some("src/wire/header.rs"),
        paths: "wire/header.rs wire/peer.rs protocol/acks.rs protocol/normal.rs protocol/config.rs protocol/repair.rs",
    },
    Part {
        name: "broadcast",
        budget_in: Some("src/protocol/broadcast.rs"),
        paths: "protocol/addresses.rs protocol/broadcast.rs protocol/copies.rs protocol/fresh/ protocol/idle.rs
                protocol/distance.rs protocol/slow/ wire/ping.rs
                protocol/machine/ protocol/path.rs protocol/paths.rs protocol/peer.rs protocol/pieces.rs protocol/quiet.rs
                protocol/speak.rs protocol/speech.rs protocol/streams.rs server/order/freshness.rs server/whereabouts.rs
                server/listening.rs server/order/sources.rs
                wire/frame/ wire/fresh.rs wire/mod.rs wire/path.rs wire/speaks.rs",
    },
    Part {
        name: "merge_and_ledger",
        budget_in: Some("src/protocol/merge.rs"),
        paths: "protocol/merge.rs protocol/ledger/",
    },
    Part {
        name: "answer_encode",
        budget_in: Some("src/wire/answer.rs"),
        paths: "wire/answer.rs server/order.rs server/order/outbox.rs",
    },
    Part {
        name: "rings_and_bytes",
        budget_in: Some("src/wire/bytes.rs"),
        paths: "engine/ wire/bytes.rs server/counts.rs protocol/mod.rs",
    },
    Part { name: "types", budget_in: Some("src/types/mod.rs"), paths: "types/" },
    Part {
        name: "measure",
        budget_in: Some("src/protocol/measure.rs"),
        paths: "clock/ stats/ protocol/bound/ protocol/case2.rs protocol/measure.rs protocol/sorted.rs
                server/order/second.rs server/recorder.rs
                server/order/shown.rs server/stamps.rs server/timekeeper.rs server/waits.rs wire/clock.rs",
    },
    Part {
        name: "background",
        budget_in: Some("src/protocol/chores.rs"),
        paths: "lib.rs main.rs cli/ hist/ sim/ tune/
                protocol/chores.rs protocol/epoch/ protocol/genesis.rs protocol/join/ protocol/lost.rs protocol/offers.rs
                protocol/plant.rs
                server/alarms.rs server/assembly.rs server/assembly/ server/config.rs server/event_log.rs server/fault.rs
                server/figures.rs server/local.rs server/manager.rs server/map.rs server/memory.rs server/mod.rs
                server/offers.rs server/patience.rs server/quantity.rs server/readers.rs server/readers/ server/room.rs
                server/run.rs server/scrape.rs server/servers.rs server/settings.rs server/shortage.rs server/slice.rs
                server/hangup.rs server/reload.rs server/reload/
                server/access.rs server/stages.rs server/template.rs server/upkeep.rs server/value.rs
                wire/change.rs wire/config.rs wire/error.rs wire/forward.rs wire/genesis.rs wire/records.rs
                wire/snapshot.rs wire/state.rs wire/stop.rs wire/transfer.rs",
    },
];

fn paths() -> impl Iterator<Item = (&'static Part, &'static str)> {
    PARTS.iter().flat_map(|part| part.paths.split_whitespace().map(move |path| (part, path)))
}

/// The part of a file, by its path under `src/`. A file's own entry goes before its folder's.
pub(crate) fn of(file: &str) -> Option<&'static Part> {
    let covering = paths().filter(|(_, path)| file == *path || (path.ends_with('/') && file.starts_with(path)));
    covering.max_by_key(|(_, path)| path.len()).map(|(part, _)| part)
}

/// Where [`PARTS`] and the files under `src` disagree.
pub(crate) fn faults(src: &Path) -> std::io::Result<Vec<String>> {
    let missing = paths().filter(|(_, path)| !src.join(path).exists());
    let mut faults: Vec<String> = missing
        .map(|(part, path)| format!("src/{path} is not there: mend {} in bench/runs/parts.rs", part.name))
        .collect();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        for entry in src.join(&folder).read_dir()? {
            let entry = entry?;
            let path = format!("{folder}{}", entry.file_name().display());
            if entry.file_type()?.is_dir() {
                folders.push(path + "/");
            } else if path.ends_with(".rs") && of(&path).is_none() {
                faults.push(format!("src/{path} belongs to no part: add it in bench/runs/parts.rs"));
            }
        }
    }
    Ok(faults)
}
