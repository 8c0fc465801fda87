//! The parts of the per-entry path: which source files each has, and which file states its budget.
//!
//! **Invariants**: every file of `src/` belongs to a part, and every path here exists. `tests/tidy.rs` and `budget`
//! check both, so no cost leaves its budget when a file is added, split or renamed.
//! **Not here**: counting (`stages`), judging (`budget`).
use std::path::{Path, PathBuf};

/// A part of the work.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    /// The file that states its budget; `None` if its cost depends on the processor.
    pub(crate) budget_in: Option<&'static str>,
    /// Files and folders, with white space between them. Each begins with its crate's name, and a folder ends in `/`.
    paths: &'static str,
}

/// The part that also has the other crates on the per-entry path, since they all compute its MACs.
pub(crate) const TAGS: &str = "seal_and_open";

pub(crate) const PARTS: &[Part] = &[
    Part {
        name: TAGS,
        budget_in: None,
        paths: "keys/ types/principal.rs wire/aegis.rs wire/aegis_without_avx.rs wire/auth.rs wire/bulk.rs
                wire/encryption.rs wire/envelope.rs",
    },
    Part { name: "client", budget_in: Some("src/clients/session/sans_io/mod.rs"), paths: "client/ session/ workload/" },
    Part {
        name: "parse_request",
        budget_in: Some("src/appliance/server/ingress/mod.rs"),
        paths: "server/ingress/mod.rs server/ingress/reply_packer.rs server/messages.rs wire/client.rs
                server/ingress/runs.rs wire/data/send.rs wire/data/votes.rs wire/history.rs wire/since.rs",
    },
    Part {
        name: "admit",
        budget_in: Some("src/core/protocol/requests/admission.rs"),
        paths: "flow/ protocol/replica/wiring/requests.rs protocol/requests/ protocol/replica/keep_up.rs
                config/flow_weights.rs config/acl.rs server/ingress/
                server/key_rotation/usage.rs server/order/runs.rs server/rights/ wire/address_validation.rs
                wire/connection.rs",
    },
    Part {
        name: "stamp_and_frame",
        budget_in: Some("src/core/wire/builder.rs"),
        paths: "protocol/replica/mod.rs protocol/replication/hlc.rs protocol/requests/in_flight.rs wire/builder.rs",
    },
    Part {
        name: "accept_frame",
        budget_in: Some("src/core/protocol/log/stream.rs"),
        paths: "protocol/journal/ protocol/log/ protocol/repair/selective_repeat.rs wire/frame/",
    },
    Part {
        name: "header_make_and_take",
        budget_in: Some("src/core/wire/header.rs"),
        paths: "protocol/configuration.rs protocol/repair/nack.rs protocol/repair/timeout.rs
                protocol/replica/wiring/repair.rs protocol/replication/acks.rs
                protocol/replication/append.rs protocol/replication/header_rx.rs protocol/peer.rs
                protocol/log/truncation.rs wire/header.rs wire/peer.rs",
    },
    Part {
        name: "broadcast",
        budget_in: Some("src/core/protocol/replication/heartbeat.rs"),
        paths:
            "protocol/interface/ protocol/log/mod.rs protocol/membership/announcements.rs protocol/repair/ protocol/replica/
                protocol/replication/ protocol/requests/participant_expiry.rs protocol/slow_servers/
                protocol/transport/ server/order/ server/startup/listen_addresses.rs wire/anti_replay.rs
                wire/features.rs wire/frame/share.rs wire/lib.rs wire/path.rs wire/path_mtu.rs wire/ping.rs",
    },
    Part {
        name: "merge_and_ledger",
        budget_in: Some("src/core/protocol/replication/delivery.rs"),
        paths: "ledger/ protocol/replication/delivery.rs protocol/replication/merge.rs
                protocol/requests/control.rs",
    },
    Part {
        name: "answer_encode",
        budget_in: Some("src/core/wire/answer.rs"),
        paths: "server/order/mod.rs server/order/outbox.rs server/order/requests.rs wire/answer.rs
                wire/answer_run.rs",
    },
    Part {
        name: "rings_and_bytes",
        budget_in: Some("src/core/wire/bytes.rs"),
        paths: "engine/ os/ protocol/lib.rs server/reporting/metrics_view.rs wire/bytes.rs",
    },
    Part { name: "types", budget_in: Some("src/core/types/lib.rs"), paths: "types/" },
    Part {
        name: "measure",
        budget_in: Some("src/core/protocol/failure_detector/sampling.rs"),
        paths: "clock/ protocol/failure_detector/ protocol/quorum.rs protocol/replica/wiring/sampling.rs
                server/order/peer_checks/duplicate_id.rs server/order/timing/ server/ingress/timing.rs wire/timing.rs
                server/order/publish_metrics.rs server/order/wait_timing.rs server/reporting/stats_writer.rs
                server/ingress/traffic.rs server/reporting/client_table.rs
                counters/ server/time/ stats/ wire/clock.rs",
    },
    Part {
        name: "background",
        budget_in: Some("src/core/protocol/replica/fast_turn.rs"),
        paths: "cli/ hist/ lib.rs main.rs protocol/epoch_change/ protocol/failure_detector/mod.rs
                protocol/membership/ protocol/replica/fast_turn.rs
                protocol/replica/wiring/fast_turn.rs protocol/replica/reset.rs protocol/replica/wiring/bootstrap.rs
                protocol/replica/wiring/drain.rs protocol/replica/wiring/instance_loss.rs
                protocol/replica/wiring/reopen.rs protocol/replica/wiring/snapshot_receiver.rs
                protocol/replica/wiring/snapshot_sender.rs protocol/replica/wiring/leader.rs
                protocol/replica/wiring/failure_detector.rs protocol/replica/wiring/settings_exchange.rs
                protocol/state_transfer/ config/ server/key_rotation/ server/local.rs
                server/launch/ server/lib.rs server/order/delivery_budget.rs server/order/queries/ server/tally.rs
                server/journal_watch/ server/limits.rs server/reporting/
                server/description.rs server/order/relay.rs wire/data/relay.rs
                server/startup/ server/supervisor/ sim/ tune/ wire/bootstrap.rs wire/config.rs
                wire/epoch_change.rs wire/error.rs wire/forward.rs wire/records.rs wire/snapshot/ wire/status.rs
                wire/data/mod.rs wire/data/read.rs wire/command.rs wire/transaction.rs wire/stop.rs
                wire/data/reads_long.rs wire/data/missing.rs wire/data/find.rs wire/data/echo.rs wire/congestion/
                wire/data/backlog.rs wire/data/cursor.rs wire/transfer.rs wire/backup.rs protocol/restore/ journal/
                archive/ disk/ wire/archive.rs server/order/archive/ bindings/ recovery/ gateway/
                service/ wire/data/voting/",
    },
];

/// The folders of `src/` that hold the crates.
pub(crate) const GROUPS: [&str; 5] = ["core", "platform", "appliance", "clients", "tools"];

fn paths() -> impl Iterator<Item = (&'static Part, &'static str)> {
    PARTS.iter().flat_map(|part| part.paths.split_whitespace().map(move |path| (part, path)))
}

/// The file or folder under `src` of a path that begins with a crate's name.
pub(crate) fn locate(src: &Path, path: &str) -> PathBuf {
    let name = path.split('/').next().unwrap_or(path);
    let group = GROUPS.iter().map(|group| src.join(group)).find(|group| group.join(name).is_dir());
    group.as_deref().unwrap_or(src).join(path)
}

/// The part of a file, by its path under `src/`. A file's own entry goes before its folder's.
pub(crate) fn of(file: &str) -> Option<&'static Part> {
    let file = match file.split_once('/') {
        Some((group, inside)) if GROUPS.contains(&group) => inside,
        _ => file,
    };
    let covering = paths().filter(|(_, path)| file == *path || (path.ends_with('/') && file.starts_with(path)));
    covering.max_by_key(|(_, path)| path.len()).map(|(part, _)| part)
}

/// Where [`PARTS`] and the files under `src` disagree.
pub(crate) fn faults(src: &Path) -> std::io::Result<Vec<String>> {
    let missing = paths().filter(|(_, path)| !locate(src, path).exists());
    let mut faults: Vec<String> =
        missing.map(|(part, path)| format!("{path} is not there: fix {} in bench/runs/parts.rs", part.name)).collect();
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
