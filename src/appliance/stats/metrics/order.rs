//! The metrics of the role `order`.
use ordain_counters::{CAUSES, Counters, REFUSALS, with_counters};

#[cfg(doc)]
use super::State;
use super::{
    ADDRESS, BACKLOGS, BLOCK_ALIGN, BUSIEST, Block, CHANGEABLE, DROPS, INGRESSES, Metric, NAME, NAMES, SERVERS,
    STANDSTILLS,
};
use crate::cells::{Cell, Counter, Gauge, Histogram};

// The replica's counters, declared in the crate `counters`, follow the rows of this block.
with_counters! {
    blocks
    /// The role `order`: the protocol and the peer socket.
    Order("order") {
        /// This server's state, as far as it knows: [`State`].
        state: Gauge, "";
        /// The last order number that this server assigned.
        ordered: Gauge, "";
        /// The instance; 0 before bootstrap.
        instance: Gauge, "";
        /// The epoch of the current configuration.
        epoch: Gauge, "";
        /// Turns completed, with or without work; they feed the service manager's watchdog.
        turns: Counter, "";
        /// 1 once this process is a member.
        member: Gauge, "";
        /// 1 while this server is too far behind and receives a state transfer. It keeps its vote meanwhile.
        catching_up: Gauge, "";
        /// A running instance of which this process is not a member; 0: none is known.
        not_named: Gauge, "";
        /// The instance that this server belongs to until an operator resets it; 0: none yet.
        remembered: Gauge, "";
        /// The servers that bootstrap waits for, as a bit mask: bit 0 is server 1.
        awaited: Gauge, "";
        /// 1 if any one server may be stopped: all are members, hear this one, and have acknowledged what it delivered,
        /// and `archive_custody` is 0.
        safe_to_stop: Gauge, "";
        /// 1 while this stopping server keeps running only because ordering would halt without it; 2: it has stopped
        /// together with all others.
        needed: Gauge, "";
        /// Requests in flight: those of this server's clients that are being ordered.
        under_way: Gauge, "";
        /// The highest number of requests in flight at this server.
        under_way_high: Gauge, "";
        /// Frames held without a gap, by server: the length of its stream.
        stream_frames: Gauge of SERVERS, "";
        /// Each stream's promise, by server: no entry at or below this timestamp will follow.
        stream_promise_ns: Gauge of SERVERS, "ns";
        /// The cluster time up to which this server knows the complete order: the earliest promise of all open streams;
        /// 0: none is open.
        known_until_ns: Gauge, "ns";
        /// When a peer was last heard, by server (monotonic clock); 0: never.
        heard_ns: Gauge of SERVERS, "ns";
        /// When a peer last showed that it hears this server, by server (monotonic clock); 0: it was never heard.
        hears_ns: Gauge of SERVERS, "ns";
        /// Datagrams that came from a peer's address and did not verify, by server.
        peer_unverified: Counter of SERVERS, "";
        /// The setting `encryption`. 0: off; 1: on; 2: required.
        encryption: Gauge, "";
        /// Datagrams that arrived unencrypted although encryption is on, by server. They are dropped if it is required.
        peer_unencrypted: Counter of SERVERS, "";
        /// Requests that waited in the ring from an ingress when it was last emptied.
        asked_depth: Gauge of INGRESSES, "";
        /// The highest number of requests queued in the ring from an ingress.
        asked_high: Gauge of INGRESSES, "";
        /// The highest number of datagrams to peers queued for the end of a turn.
        out_high: Gauge, "";
        /// Datagrams to peers dropped because too many waited, or no buffer was free.
        peer_out_full: Counter, "";
        /// Authentic datagrams of peers that were dropped as possible replays: duplicates, recordings, and the first
        /// few of a new process.
        peer_stale: Counter, "";
        /// Datagrams to peers that were sealed with the AES MAC.
        peer_aes_tags: Counter, "";
        /// Datagrams to peers handed to the `egress` thread for sending.
        peer_handed_over: Counter, "";
        /// Anti-replay challenges and responses that were dropped because too many waited, or no buffer was free.
        checks_dropped: Counter, "";
        /// Requests refused as `malformed` because `write.allowed` does not let their principal name a participant.
        write_forbidden: Counter, "";
        /// Subscribers: readers that receive the order, or a participant's sequence, as it grows.
        followers: Gauge, "";
        /// Queries answered.
        queries: Counter, "";
        /// Queries and subscriptions refused: too many subscribers, no permission, or this server cannot answer.
        query_refused: Counter, "";
        /// Pages sent to subscribers, empty ones included.
        pages_followed: Counter, "";
        /// Responders: clients that listen for questions about a participant's outcomes.
        responders: Gauge, "";
        /// Questions for outcomes, repeated ones included.
        outcomes_asked: Counter, "";
        /// Questions for outcomes that found no responder.
        outcomes_unattended: Counter, "";
        /// Outcomes passed on, one for each replica that answered.
        outcomes_relayed: Counter, "";
        /// Questions, outcomes and responders rejected: no permission, no capacity, or this server does not have the
        /// transaction.
        outcomes_refused: Counter, "";
        /// Outcomes that differed from what another replica had given.
        outcomes_differed: Counter, "";
        /// The participant of the latest outcome that differed.
        differing_participant: Gauge, "";
        /// The order number of the latest outcome that differed; 0 if none has.
        differing_order: Gauge, "";
        /// Subscriptions that their subscriber restarted, because pages were lost.
        subscription_restarts: Counter, "";
        /// Subscribers dropped because they were silent for seconds.
        follower_silent: Counter, "";
        /// Answers dropped because the ring to ingress was full; the client retries.
        answer_dropped: Counter, "";
        /// Events dropped because the log did not read them in time.
        event_dropped: Counter, "";
        /// The largest UDP payload that the path to each server carries; for this server, the configured maximum
        /// (`wire.payload`).
        path_bytes: Gauge of SERVERS, "bytes";
        /// Why each server is excluded as slow: 1: its network; 2: its host; 0: it is not.
        set_aside: Gauge of SERVERS, "";
        /// What the cluster loses because a peer cannot keep up: 1: speed; 2: its spare vote; 0: nothing.
        given_up_for: Gauge of SERVERS, "";
        /// How long each peer takes to respond, smoothed; 0: unknown. It is measured only while ordering is slow.
        response_ns: Gauge of SERVERS, "ns";
        /// The failure timeout (D): the longest wait for a silent server.
        d_ns: Gauge, "ns";
        /// The part of the failure timeout for two network hops; 0: no delay is known, so the timeout is at its
        /// maximum.
        d_hops_ns: Gauge, "ns";
        /// The retransmission timeout (eta), which counts twice in the failure timeout.
        eta_ns: Gauge, "ns";
        /// The reordering window (omega), which is part of the failure timeout.
        omega_ns: Gauge, "ns";
        /// The part of the failure timeout by which a relay may be delayed.
        relay_ns: Gauge, "ns";
        /// The 99.99th percentile of delay on the worst link to this server, as stated in headers; 0: unknown.
        own_d_ns: Gauge, "ns";
        /// The clock error bound between this server and any that it hears, added once to the failure timeout.
        eps_ns: Gauge, "ns";
        /// The reference server for cluster time, possibly this one; 0: cluster time runs freely or is unknown.
        clock_reference: Gauge, "";
        /// The reason code for not trusting cluster time; 0: it is trusted.
        clock_distrust: Gauge, "";
        /// The error bound of cluster time at this server; 2^64-1: none.
        clock_error_ns: Gauge, "ns";
        /// How much faster this host's oscillator runs than cluster time, in 1e-9; two's complement.
        clock_drift_ppb: Gauge, "ppb";
        /// How far this host's wall clock is ahead of cluster time; two's complement.
        clock_offset_ns: Gauge, "ns";
        /// How far a majority's wall clocks are ahead of cluster time; two's complement; 0: no majority is on one side.
        clock_majority_offset_ns: Gauge, "ns";
        /// 1 while cluster time waits after a boot for wall clocks to be synchronised; 2: cluster time started although
        /// this host's clock was not synchronised.
        clock_sync_wait: Gauge, "";
        /// How far timestamps are ahead of cluster time. Unless it is 0, they run at half speed.
        timestamp_lead_ns: Gauge, "ns";
        /// Cluster time, trusted or not; 0: not known.
        clock_cluster_ns: Gauge, "ns";
        /// 1 once this server has cluster time or an estimate of it. No request is admitted until then.
        clock_known: Gauge, "";
        /// 1 while this server refuses all requests, because it has not saved its instance or does not have cluster
        /// time yet.
        unready: Gauge, "";
        /// Why this member is not ordering. Low byte: 0: healthy; 1: not ready; 2: far behind; 3: no majority; 4: too
        /// many servers cannot vote because of their disks; 5: an epoch change is overdue. Next byte: the servers with
        /// those disks, as a bit mask.
        outage: Gauge, "";
        /// Flags for the clock's datagrams that the kernel timestamps: 1 received ones, 2 sent ones.
        clock_stamps: Gauge, "";
        /// The status code of the network device's timestamps; 6: they are used for received datagrams.
        clock_device: Gauge, "";
        /// Device timestamps that contradicted the kernel's.
        clock_device_refused: Counter, "";
        /// Maximum difference between cluster time here and at a peer, by server; 0: one of the two is not trusted.
        clock_pair_ns: Gauge of SERVERS, "ns";
        /// Unanswered recent clock requests per million, by server; 2^64-1: not known.
        clock_loss_ppm: Gauge of SERVERS, "";
        /// Readings of other servers' clocks.
        clock_exchanges: Counter, "";
        /// Readings of other servers' clocks that could not be explained.
        clock_odd: Counter, "";
        /// Clock datagrams that did not parse.
        clock_refused: Counter, "";
        /// Steps of cluster time while it was not trusted.
        clock_steps_made: Counter, "";
        /// Times cluster time became untrusted.
        clock_losses: Counter, "";
        /// Times the reference server for cluster time changed.
        clock_handovers: Counter, "";
        /// Times this host's wall clock was set, or changed its rate so much that it counts as set.
        clock_wall_set: Counter, "";
        /// The current failure handling: `InForce`.
        insurance: Gauge, "";
        /// The age of the oldest record in memory. An older retry needs an archive to find its position; 0: no record
        /// was dropped yet.
        retention_ns: Gauge, "ns";
        /// The age of the oldest transaction id that is remembered; 0: no id was forgotten yet.
        id_retention_ns: Gauge, "ns";
        /// Always 1: a late retry is never ordered twice, but is answered from an archive or refused.
        retries_checked: Gauge, "";
        /// The retention below which a retry after the library's default timeout may need an archive.
        retention_least_ns: Gauge, "ns";
        /// Records that are retained. At the limit the oldest is dropped, which is normal.
        records_used: Gauge, "";
        /// The maximum number of retained records (`ledger.retain_entries`).
        records_limit: Gauge, "";
        /// 1 once the cluster has had a payload or a registered participant.
        data_in_force: Gauge, "";
        /// The payload bytes of the retained records. At the limit the oldest records are dropped, which is normal.
        data_retained_bytes: Gauge, "bytes";
        /// The limit on retained payload bytes (`ledger.retain_data`); 0: no payloads or registered participants so
        /// far.
        data_limit_bytes: Gauge, "bytes";
        /// Participants whose transactions are kept until they are acknowledged.
        registered_participants: Gauge, "";
        /// The quotas of all registered participants together.
        backlog_quotas_bytes: Gauge, "bytes";
        /// The limit on the sum of all quotas (`ledger.backlog`); 0: no payloads or registered participants so far.
        backlog_limit_bytes: Gauge, "bytes";
        /// The `ledger.retain_data` that each member is configured with; 0: not known.
        data_offer_bytes: Gauge of SERVERS, "bytes";
        /// The `ledger.backlog` that each member is configured with; 0: not known.
        backlog_offer_bytes: Gauge of SERVERS, "bytes";
        /// The extra memory that the host must free for the next entry. Unless it is 0, this server delivers nothing.
        memory_lacking_bytes: Gauge, "bytes";
        /// The participants of the cursors that hold the largest share of a quota, fullest first; 2^32: the whole
        /// order.
        backlog_participant: Gauge of BACKLOGS, "";
        /// The last sequence number that each listed cursor has acknowledged.
        backlog_acked: Gauge of BACKLOGS, "";
        /// The transactions that each listed cursor has not acknowledged.
        backlog_transactions: Gauge of BACKLOGS, "";
        /// The size of each listed cursor's backlog.
        backlog_bytes: Gauge of BACKLOGS, "bytes";
        /// The quota of each listed cursor; 0: there is no such participant.
        backlog_quota_bytes: Gauge of BACKLOGS, "bytes";
        /// The age of the oldest transaction that each listed cursor has not acknowledged.
        backlog_age_ms: Gauge of BACKLOGS, "ms";
        /// The name of each of these cursors, in four words.
        backlog_cursor: Gauge of NAMES, "";
        /// The number of cursors, named or unnamed.
        cursors: Gauge, "";
        /// Cursors dropped by `--drop-after` since the cluster was created.
        cursors_dropped: Gauge, "";
        /// Distinct participant ids that the servers remember.
        participant_ids_used: Gauge, "";
        /// The maximum number of participant ids (`ledger.participants`); new ones are refused beyond it.
        participant_ids_limit: Gauge, "";
        /// Participant ids of the principal that has introduced the most.
        principal_ids_used: Gauge, "";
        /// The maximum number of participant ids that this principal may introduce (`ledger.participants_share`).
        principal_ids_limit: Gauge, "";
        /// Sessions that cannot be evicted for a new one, because they were used within `ledger.session_ttl`.
        sessions_used: Gauge, "";
        /// The maximum number of sessions (`ledger.sessions`); new ones are refused beyond it.
        sessions_limit: Gauge, "";
        /// Sessions in use by the principal that has the most.
        principal_sessions_used: Gauge, "";
        /// The maximum number of sessions of one principal (`ledger.sessions_per_key`).
        principal_sessions_limit: Gauge, "";
        /// The id that a second process claimed last while the member with that id was heard; 0: none has.
        second_id: Gauge, "";
        /// When that process was last heard (monotonic clock).
        second_heard_ns: Gauge, "ns";
        /// Its address: both halves of the IPv6 or IPv4-mapped address, and the port.
        second_address: Gauge of ADDRESS, "";
        /// Settings in effect at this server, with times in ns; the ledger's limits are the same at every server.
        settings_in_force: Gauge of CHANGEABLE, "";
        /// Settings that this server is configured with, with times in ns.
        settings_offered: Gauge of CHANGEABLE, "";
        /// Flow control: how many small requests of this server's clients may be in flight; 2^64-1: it is off.
        flow_window: Gauge, "";
        /// Flow control: the target lag, which is the extra delivery delay allowed compared with light load.
        flow_target_ns: Gauge, "ns";
        /// Flow control: the lag at this server.
        flow_lag_ns: Gauge, "ns";
        /// Flow control: the governing lag, which is the largest among all running servers.
        flow_governing_ns: Gauge, "ns";
        /// Flow control: the server with the governing lag.
        flow_slowest: Gauge, "";
        /// Flow control: principals that sent requests recently.
        flow_principals: Gauge, "";
        /// Requests in flight of the busiest principals.
        share_under_way: Gauge of BUSIEST, "";
        /// The busiest principals' shares of the flow control window.
        share_part: Gauge of BUSIEST, "";
        /// The busiest principals' names, 8 bytes per word, padded with zeros.
        share_name: Gauge of NAMES, "";
        /// This server's archive: 0: off; 1: working; 2: full; 3: its disk has failed; 4: it is starting or stalled.
        archive_state: Gauge, "";
        /// How many servers have a working archive, as far as this one hears.
        archives_working: Gauge, "";
        /// 1 if the archives store what does not fit in the backlogs.
        archive_in_force: Gauge, "";
        /// The size of the archive's files.
        archive_bytes: Gauge, "bytes";
        /// The part of the archive that cursors still need, which cannot be deleted.
        archive_needed_bytes: Gauge, "bytes";
        /// The maximum size of the archive that `archive.size` and the disk allow.
        archive_limit_bytes: Gauge, "bytes";
        /// The oldest order number in the archive; 0: none.
        archive_oldest: Gauge, "";
        /// The last order number that the archive has synced.
        archive_synced: Gauge, "";
        /// The age of the oldest transaction in the archive.
        archive_reach_ns: Gauge, "ns";
        /// How many transactions are missing from the archive between its oldest and its newest.
        archive_missing: Gauge, "";
        /// The first order number of the newest gap that all archives share; 0: there is none.
        archive_hole_first: Gauge, "";
        /// The last order number of the newest gap that all archives share.
        archive_hole_last: Gauge, "";
        /// How many transactions are missing in all gaps that all archives share.
        archive_holes_missing: Gauge, "";
        /// How long no archive has kept up with the order. Senders wait for the first 30 s.
        archive_stall_ns: Gauge, "ns";
        /// 1 if a cursor needs transactions that no archive has.
        archive_lacks_needed: Gauge, "";
        /// How much of the history that cursors need is in this archive: 0: all; 1: it is fetching some; 2: it cannot
        /// get all; 3: no archive has all; 4: it is off; 5: unknown.
        archive_keeping: Gauge, "";
        /// Redundancy of the history that cursors need: 0: a majority of the archives has it; 1: one is fetching it; 2:
        /// too few have it; 3: none has it.
        archive_custody: Gauge, "";
        /// 1 if all servers are members and up to date, and no archive is fetching what cursors need.
        all_caught_up: Gauge, "";
        /// Files of the archive that were deleted before `archive.size` or `archive.age` was reached.
        archive_deleted_unasked: Counter, "";
        /// Transactions from prematurely deleted files that the archive has not recovered.
        archive_lost: Gauge, "";
        /// Files of the archive that cannot be opened.
        archive_unreadable: Gauge, "";
        /// Transactions that the archive has fetched from other servers.
        archive_fetched: Counter, "";
        /// Damaged files that the archive has found.
        archive_damaged: Counter, "";
        /// Reads from the archive.
        archive_reads: Counter, "";
        /// How often a reader of the archive had to wait for a buffer, or was sent to another server.
        archive_reads_refused: Counter, "";
        /// Late retries whose place a search has found.
        late_retries_answered: Counter, "";
        /// Searches for late retries that were dropped because too many waited for the archive.
        late_retries_dropped: Counter, "";
        /// Pieces of payloads that clients have sent.
        upload_pieces: Counter, "";
        /// Requests whose payload came in pieces, and was complete. A retry counts again.
        uploads_completed: Counter, "";
        /// Uploads that found no free buffer, and were refused as `overloaded`.
        uploads_refused: Counter, "";
        /// Uploads that were refused as `data_too_long`, because their payload exceeds `write.data_max`.
        uploads_too_long: Counter, "";
        /// Unfinished uploads whose buffers went to others, after a lost piece or a client's failover.
        uploads_abandoned: Counter, "";
        /// How often a reader that does not support large payloads was refused when it reached one. Upgrade its client.
        long_reads_refused: Counter, "";
        /// 1 for each of the listed cursors whose overflow is kept in the archives.
        backlog_archived: Gauge of BACKLOGS, "";
        /// Stalled services: a call has waited for 10 s, while no replica has moved its cursor.
        standstills: Gauge, "";
        /// The ids of up to four stalled services, starting with those that have no listening replica.
        standstill_participant: Gauge of STANDSTILLS, "";
        /// How many seconds each listed service has been stalled; 0: there is no such service.
        standstill_s: Gauge of STANDSTILLS, "";
        /// 1 for each listed service that has a replica listening at this server.
        standstill_listens: Gauge of STANDSTILLS, "";
        /// For each listed cursor that reports an overruled replica, the name of the peer that declined, in four words.
        backlog_overruled_by: Gauge of NAMES, "";
        /// The name of a standby whose cursor was dropped, and has not been added again, in four words.
        standby_dropped: Gauge of NAME, "";
        /// This server's journal: 0: off; 1: synced; 2: being rewritten; 3: its disk is stalled; 4: it has failed.
        journal_state: Gauge, "";
        /// Journal bytes that have not been synced yet.
        journal_unsynced_bytes: Gauge, "bytes";
        /// How long the oldest record that is not synced has waited for the disk.
        journal_unsynced_ns: Gauge, "ns";
        /// Checkpoints written to the journal.
        journal_checkpoints: Counter, "";
        /// 1 while the journal is writing a checkpoint.
        journal_checkpointing: Gauge, "";
        /// Syncs of the journal.
        journal_syncs: Counter, "";
        /// Bytes written to the journal.
        journal_bytes: Counter, "bytes";
        /// The members whose journals are complete and up to date, as a bit mask: bit 0 is server 1.
        journal_durable: Gauge, "";
        /// The members that cannot vote now because of their disks, as a bit mask: bit 0 is server 1.
        journal_no_vote: Gauge, "";
        /// The last order number that this server read from its disk at startup; 0: none.
        journal_recovered: Gauge, "";
        /// The instance that this one continues after a restore; 0: none.
        parent: Gauge, "";
        /// The last order number kept from the parent instance after a restore.
        parent_cut: Gauge, "";
        /// How long a bare majority of restarted servers waits for one more (`journal.patience`); 2^64-1: forever.
        journal_patience_ns: Gauge, "ns";
        /// 1 if this server's journal is on, and on a file system in memory.
        journal_in_memory: Gauge, "";
        /// The minimum interval between journal syncs, applied while an I/O quota would stall them; otherwise 0.
        journal_sync_interval_ns: Gauge, "ns";
        /// 1 if the order would survive a power cut of all servers now; never at a server whose journal is in memory.
        survives_power_cut: Gauge, "";
        /// 1 while this server has read its state from disk after a restart, and is not a member again yet.
        heir: Gauge, "";
        /// How long a bare majority of restarted servers has waited for one more; 0: it does not wait.
        one_more_wait_ns: Gauge, "ns";
        /// Datagrams dropped at the peer socket, by reason.
        peer_dropped: Counter of DROPS, "";
        /// The stage `ring`: from a client's datagram being handed to ingress until `order` takes the request.
        ring_wait_ns: Histogram, "ns";
        /// The stage `order`: from stamping a request until its provisional or final answer.
        order_ns: Histogram, "ns";
        /// The stage `majority`, the first part of `order`: until this server knew that a majority held the request.
        majority_wait_ns: Histogram, "ns";
        /// The stage `promise`, the second part of `order`: until all had promised to put nothing before the request.
        promise_wait_ns: Histogram, "ns";
        /// Timed requests that were answered without a latency measurement, because too many were in flight.
        timings_dropped: Counter, "";
        /// Pauses of this host: times of 2 ms or more for which the thread that orders should have run, and did not.
        host_pause_ns: Histogram, "ns";
        /// Datagrams of the protocol that were queued for all peers at once.
        peer_broadcasts: Counter, "";
        /// Datagrams of the protocol that were queued for one peer, by server.
        peer_unicasts: Counter of SERVERS, "";
        /// Datagrams of the protocol that were accepted, by server.
        peer_received: Counter of SERVERS, "";
        /// The round trip to each server, as the clocks measure it; 0: unknown.
        round_trip_ns: Gauge of SERVERS, "ns";
        /// How long it takes to write and sync a batch of the journal.
        journal_sync_ns: Histogram, "ns";
        /// One-way delay of a peer's datagrams, by server; measured while both trust cluster time, so it is off by at
        /// most `eps_ns`; negative delays count as 0.
        delay_ns: Histogram of SERVERS, "ns";
    }
}

/// Makes the function that copies each of the replica's counters to its metric.
macro_rules! publish_counters {
    (and { $($(#[$help:meta])+ $name:ident $(as $stored:literal)?: $cell:ident $(of $elements:ident)?, $unit:literal;)* }) => {
        impl Order {
            /// Puts what the replica has counted where readers see it.
            pub fn publish_counters(&self, from: &Counters) {
                $(publish_counters!(@copy self.$name, from.$name $(, $elements)?);)*
            }
        }
    };
    (@copy $to:expr, $from:expr) => { $to.set($from) };
    (@copy $to:expr, $from:expr, $elements:ident) => { $to.iter().zip($from).for_each(|(to, from)| to.set(from)) };
}

with_counters!(publish_counters);
