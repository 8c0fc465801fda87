//! The digest: the metrics that a server reports to a remote operator, packed into one datagram
//! ([`ordain_wire::status`]).
//!
//! **Why by reference.** [`ROWS`] names metrics of the stats file. A received digest is read like a stats file, so
//! one program shows both, and adding a metric takes one line here.
//!
//! # Layout
//! Rows follow each other in the order of [`ROWS`]: a byte with the number of elements, then each element as a
//! varint. A varint has 7 bits per byte, lowest first, with the top bit set in every byte but the last. Rows at the end
//! may be missing.
//!
//! **Invariants**: rows are only ever added at the end, so that servers and readers of different versions understand
//! each other: a reader skips elements and rows that it does not know. Packing allocates nothing.
//! **Not here**: histograms: [`super::recent`] has their percentiles.
use super::directory::Directory;
use super::file::{Glimpse, View};
use super::metrics::{Block, Ingress, Order, Supervisor};
use super::read::{Read, ReadBlock};

/// The reported metrics as (block, metric), each with all its elements. Several ingresses are summed.
pub const ROWS: &[(&str, &str)] = &[
    ("order", "state"),
    ("order", "ordered"),
    ("order", "instance"),
    ("order", "epoch"),
    ("order", "member"),
    ("order", "not_named"),
    ("order", "remembered"),
    ("order", "awaited"),
    ("order", "safe_to_stop"),
    ("order", "needed"),
    ("order", "heard_ns"),
    ("order", "hears_ns"),
    ("house", "written_local_ns"),
    ("house", "written_ns"),
    ("house", "ended"),
    ("house", "ordered_per_s"),
    ("house", "stamped_per_s"),
    ("house", "answered_per_s"),
    ("house", "refused_per_s"),
    ("house", "received_per_s"),
    ("house", "sent_per_s"),
    ("house", "enters_per_s"),
    ("house", "busy_ms_per_s"),
    ("house", "kernel_drops"),
    ("house", "recent_ring_wait_ns"),
    ("house", "recent_order_ns"),
    ("house", "recent_answer_wait_ns"),
    ("house", "recent_delay_ns"),
    ("house", "recent_delay_max_ns"),
    ("order", "d_ns"),
    ("order", "d_hops_ns"),
    ("order", "eta_ns"),
    ("order", "omega_ns"),
    ("order", "relay_ns"),
    ("order", "own_d_ns"),
    ("order", "eps_ns"),
    ("order", "completions"),
    ("order", "over_d"),
    ("order", "refused"),
    ("ingress", "turned_away"),
    ("order", "under_way"),
    ("order", "under_way_high"),
    ("order", "clock_reference"),
    ("order", "clock_distrust"),
    ("order", "clock_error_ns"),
    ("order", "clock_drift_ppb"),
    ("order", "clock_offset_ns"),
    ("order", "clock_cluster_ns"),
    ("order", "clock_known"),
    ("order", "clock_stamps"),
    ("order", "clock_device"),
    ("order", "clock_wall_set"),
    ("order", "clock_pair_ns"),
    ("order", "clock_loss_ppm"),
    ("order", "epochs"),
    ("order", "suspicions"),
    ("order", "insurance"),
    ("order", "provisional"),
    ("order", "corrected"),
    ("order", "misorders"),
    ("order", "followers"),
    ("order", "peer_dropped"),
    ("ingress", "client_dropped"),
    ("order", "stream_frames"),
    ("order", "flow_window"),
    ("order", "flow_target_ns"),
    ("order", "flow_lag_ns"),
    ("order", "flow_governing_ns"),
    ("order", "flow_slowest"),
    ("order", "flow_principals"),
    ("order", "share_under_way"),
    ("order", "share_part"),
    ("order", "share_name"),
    ("house", "recent_majority_wait_ns"),
    ("house", "recent_promise_wait_ns"),
    ("order", "settings_in_force"),
    ("order", "settings_offered"),
    ("order", "path_bytes"),
    ("house", "key_current"),
    ("house", "key_next"),
    ("house", "key_old"),
    ("house", "key_revocations"),
    ("house", "old_key_user"),
    ("house", "old_key_idle_ms"),
    ("order", "retention_ns"),
    ("order", "id_retention_ns"),
    ("order", "retries_checked"),
    ("order", "unready"),
    ("order", "set_aside"),
    ("order", "given_up_for"),
    ("order", "response_ns"),
    ("house", "stored_local_ns"),
    ("order", "catching_up"),
    ("order", "second_id"),
    ("order", "second_heard_ns"),
    ("order", "second_address"),
    ("order", "participant_ids_used"),
    ("order", "participant_ids_limit"),
    ("order", "principal_ids_used"),
    ("order", "principal_ids_limit"),
    ("order", "sessions_used"),
    ("order", "sessions_limit"),
    ("order", "principal_sessions_used"),
    ("order", "principal_sessions_limit"),
    ("house", "key_age_ms"),
    ("house", "key_file_refused"),
    ("house", "key_digest"),
    ("house", "key_second_revocations"),
    ("house", "key_second_digest"),
    ("order", "journal_state"),
    ("order", "survives_power_cut"),
    ("order", "heir"),
    ("order", "one_more_wait_ns"),
    ("order", "journal_patience_ns"),
    ("order", "journal_durable"),
    ("order", "journal_no_vote"),
    ("order", "journal_unsynced_bytes"),
    ("order", "journal_unsynced_ns"),
    ("order", "journal_recovered"),
    ("house", "recent_journal_sync_ns"),
    ("order", "journal_in_memory"),
    ("house", "save_lacks_bytes"),
    ("order", "backlogged"),
    ("order", "data_in_force"),
    ("order", "data_retained_bytes"),
    ("order", "data_limit_bytes"),
    ("order", "registered_participants"),
    ("order", "backlog_quotas_bytes"),
    ("order", "backlog_limit_bytes"),
    ("order", "backlog_participant"),
    ("order", "backlog_acked"),
    ("order", "backlog_transactions"),
    ("order", "backlog_bytes"),
    ("order", "backlog_quota_bytes"),
    ("order", "backlog_age_ms"),
    ("house", "commit"),
    ("order", "outage"),
    ("house", "disk_finding"),
    ("order", "memory_lacking_bytes"),
    ("order", "data_offer_bytes"),
    ("order", "backlog_offer_bytes"),
    ("house", "rights_digest"),
    ("house", "rights_age_ns"),
    ("order", "encryption"),
    ("order", "rolled_back_from"),
    ("order", "parent"),
    ("order", "parent_cut"),
    ("order", "cursors"),
    ("order", "cursors_dropped"),
    ("order", "backlog_cursor"),
    ("order", "out_of_turn"),
    ("order", "differing_participant"),
    ("order", "differing_order"),
    ("order", "archive_state"),
    ("order", "archive_in_force"),
    ("order", "archive_bytes"),
    ("order", "archive_needed_bytes"),
    ("order", "archive_limit_bytes"),
    ("order", "archive_oldest"),
    ("order", "archive_synced"),
    ("order", "archive_reach_ns"),
    ("order", "archive_missing"),
    ("order", "archive_damaged"),
    ("order", "backlog_archived"),
    ("order", "clock_majority_offset_ns"),
    ("order", "archive_lacks_needed"),
    ("order", "archive_keeping"),
    ("order", "archive_custody"),
    ("order", "archive_lost"),
    ("order", "archive_unreadable"),
    ("order", "clock_sync_wait"),
    ("order", "timestamp_lead_ns"),
    ("order", "archives_working"),
    ("house", "peer_send_errno"),
    ("house", "peer_send_to"),
    ("house", "client_send_errno"),
    ("house", "client_send_to"),
    ("order", "archive_stall_ns"),
    ("order", "archive_hole_first"),
    ("order", "archive_hole_last"),
    ("order", "archive_holes_missing"),
    ("order", "standstills"),
    ("order", "standstill_participant"),
    ("order", "standstill_s"),
    ("order", "standstill_listens"),
    ("house", "peer_left"),
    ("order", "peer_unverified"),
    ("order", "backlog_overruled_by"),
    ("order", "standby_dropped"),
];

/// Packs the metrics of a running server.
#[derive(Clone, Debug)]
pub struct Digest {
    /// The words to read, indexed by row, element and block.
    rows: Vec<Vec<Vec<Glimpse>>>,
}

impl Digest {
    /// Creates a digest of these blocks.
    #[must_use]
    pub fn new(order: &View<Order>, supervisor: &View<Supervisor>, ingresses: &[View<Ingress>]) -> Self {
        let row = |(block, name): &(&str, &str)| match *block {
            Order::NAME => elements(std::slice::from_ref(order), name),
            Supervisor::NAME => elements(std::slice::from_ref(supervisor), name),
            _ => elements(ingresses, name),
        };
        Self { rows: ROWS.iter().map(row).collect() }
    }

    /// Packs as many rows as fit; returns how many bytes they take.
    pub fn pack(&self, to: &mut [u8]) -> usize {
        let mut len = 0;
        for row in &self.rows {
            let Some(row_len) = pack_row(row, &mut to[len..]) else { break };
            len += row_len;
        }
        len
    }
}

/// Returns how many bytes the row takes; `None` if it does not fit.
fn pack_row(row: &[Vec<Glimpse>], mut to: &mut [u8]) -> Option<usize> {
    let capacity = to.len();
    put(&mut to, row.len() as u64)?;
    for element in row {
        let sum = element.iter().map(Glimpse::get).fold(0, u64::saturating_add);
        put(&mut to, sum)?;
    }
    Some(capacity - to.len())
}

/// The words of a metric, indexed by element and block.
fn elements<B: Block>(views: &[View<B>], name: &str) -> Vec<Vec<Glimpse>> {
    let Some(metric) = B::METRICS.iter().find(|metric| metric.name == name) else { return Vec::new() };
    let words = |element| views.iter().filter_map(|view| view.glimpse(metric, element)).collect();
    (0..metric.elements.len().max(1)).map(words).collect()
}

/// Appends a number; `None` if it does not fit.
fn put(to: &mut &mut [u8], mut number: u64) -> Option<()> {
    loop {
        let (first, rest) = std::mem::take(to).split_first_mut()?;
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        *first = if number == 0 { low & 0x7f } else { low | 0x80 };
        *to = rest;
        if number == 0 {
            return Some(());
        }
    }
}

/// Reads one varint; `None` if it is incomplete or has more than 64 bits.
fn take(from: &mut &[u8]) -> Option<u64> {
    let mut number = 0_u64;
    for shift in (0..u64::BITS).step_by(7) {
        let (first, rest) = from.split_first()?;
        *from = rest;
        let bits = u64::from(first & 0x7f);
        let shifted = bits << shift;
        if shifted >> shift != bits {
            return None;
        }
        number |= shifted;
        if first & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// Unpacks a digest into blocks like those read from a stats file. Missing or damaged rows at the end are left out.
#[must_use]
pub fn unpack(mut metrics: &[u8]) -> Vec<ReadBlock> {
    let mut known = Directory::default();
    known.add::<Order>();
    known.add::<Supervisor>();
    known.add::<Ingress>();
    let mut blocks: Vec<ReadBlock> = Vec::new();
    for (block, name) in ROWS {
        let Some(count) = take(&mut metrics) else { break };
        let Some(words) = (0..count).map(|_| take(&mut metrics)).collect::<Option<Vec<u64>>>() else { break };
        let metrics = known.metrics.get(*block).map_or(&[][..], Vec::as_slice);
        let Some(entry) = metrics.iter().find(|metric| metric.name == *name) else { continue };
        let read = Read::new(entry.clone(), words);
        match blocks.iter_mut().find(|found| found.name == *block) {
            Some(found) => found.metrics.push(read),
            None => blocks.push(ReadBlock { name: (*block).to_owned(), instance: String::new(), metrics: vec![read] }),
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::Owner;

    fn sample() -> (Owner<Order>, Owner<Supervisor>, [Owner<Ingress>; 2]) {
        let order = Owner::<Order>::in_memory();
        let supervisor = Owner::<Supervisor>::in_memory();
        let ingresses = [Owner::<Ingress>::in_memory(), Owner::<Ingress>::in_memory()];
        order.ordered.set(u64::MAX);
        order.heard_ns[2].set(300);
        supervisor.recent_order_ns[1].set(127);
        order.stream_frames[6].set(128);
        for ingress in &ingresses {
            ingress.turned_away[0].set(4);
        }
        (order, supervisor, ingresses)
    }

    #[test]
    fn every_row_is_a_metric_and_round_trips() {
        let (order, supervisor, ingresses) = sample();
        let digest =
            Digest::new(&order.view(), &supervisor.view(), &ingresses.each_ref().map(|ingress| ingress.view()));
        let mut buffer = [0xee; 1_400];
        let len = digest.pack(&mut buffer);
        let blocks = unpack(&buffer[..len]);
        let metric = |block: &str, name: &str| {
            blocks.iter().find(|found| found.name == block).unwrap().metric(name).unwrap_or_else(|| panic!("{name}"))
        };
        for (block, name) in ROWS {
            assert!(metric(block, name).value(0).is_some(), "{block}.{name}");
        }
        assert_eq!(metric("order", "ordered").value(0), Some(u64::MAX));
        assert_eq!(metric("order", "heard_ns").value(2), Some(300));
        assert_eq!(metric("house", "recent_order_ns").value(1), Some(127));
        assert_eq!(metric("order", "stream_frames").value(6), Some(128));
        assert_eq!(metric("ingress", "turned_away").value(0), Some(8), "both ingresses together");
    }

    #[test]
    fn what_does_not_fit_or_is_cut_off_is_left_out_whole() {
        let (order, supervisor, ingresses) = sample();
        let digest =
            Digest::new(&order.view(), &supervisor.view(), &ingresses.each_ref().map(|ingress| ingress.view()));
        let mut whole = [0; 1_400];
        let len = digest.pack(&mut whole);
        for capacity in 0..len {
            let mut buffer = vec![0; capacity];
            let packed = digest.pack(&mut buffer);
            assert!(packed <= capacity && buffer[..packed] == whole[..packed]);
            assert!(unpack(&whole[..capacity]).len() <= 3);
        }
        assert_eq!(unpack(&[1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]), [], "more than 64 bits");
    }
}
