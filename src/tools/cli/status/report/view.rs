//! Computes the fields of a report that take more than one metric, or the time at which the metrics were read.
//!
//! **Invariants**: a server runs, or has ended, only by evidence. **Not here**: what the fields mean ([`super`]).
use std::collections::BTreeMap;

use ordain_clock::Reason;
use ordain_server::time::rx_timestamps::Device;
use ordain_stats::process::{Life, booted_ns};
use ordain_stats::read::{ReadBlock, Snapshot};
use serde_json::Value;

use super::parts::{Clock, Delay, HEARD_WITHIN_MS, Latency, Moment, Peer, Queue, RecentDelay, STAGES, Setting, Stream};
use crate::status::units::{ms, us};

/// Older metrics are out of date.
const FRESH_MS: f64 = 1_000.0;
/// How long a server may take from its start to first writing its metrics.
const START_MS: f64 = 10_000.0;

/// A stats snapshot and the time at which it was read.
pub(super) struct View<'a> {
    pub(super) read: &'a Snapshot,
    pub(super) now: Moment,
    /// The snapshot is the server's own reply, so the server is running.
    pub(super) is_reply: bool,
}

impl View<'_> {
    pub(super) fn instance(&self) -> Option<u64> {
        self.read.block("order")?.value("instance").filter(|instance| *instance != 0)
    }

    pub(super) fn supervisor(&self, name: &str) -> Option<u64> {
        self.read.block("house").and_then(|supervisor| supervisor.value(name))
    }

    /// `None` if its process cannot be seen from here, and its file is out of date: that may be its disk's fault.
    pub(super) fn is_running(&self) -> Option<bool> {
        if self.is_reply {
            return Some(true);
        }
        let process = &self.read.process;
        let written = self.supervisor("written_ns").unwrap_or(0);
        // A file that was written since this host's boot, under another boot id, is a container's or another host's.
        let is_foreign = || process.is_of_another_boot() && booted_ns().is_none_or(|booted| written > booted);
        match process.life() {
            Life::Running => Some(true),
            Life::Dead if !is_foreign() => Some(false),
            // The process cannot be seen from here, so only what the file says counts.
            _ if self.supervisor("ended").is_some_and(|how| how != 0) => Some(false),
            _ => (ms(self.now.wall_ns.abs_diff(written)) < FRESH_MS).then_some(true),
        }
    }

    /// Whether the server is known to work: it has replied, or its file is up to date.
    pub(super) fn is_fresh(&self) -> bool {
        self.is_reply || self.is_refreshed()
    }

    /// Whether the metrics were refreshed recently. Before the first refresh, they count as fresh for `START_MS`.
    fn is_refreshed(&self) -> bool {
        match self.supervisor("written_local_ns") {
            Some(0) => ms(self.now.wall_ns.saturating_sub(self.read.started_ns)) < START_MS,
            // A process that is not seen here may have another monotonic clock. `is_running` uses the wall clock.
            Some(_) if !self.is_reply && self.read.process.life() != Life::Running => self.is_running() == Some(true),
            Some(written) => ms(self.now.local_ns.saturating_sub(written)) < FRESH_MS,
            None => false,
        }
    }

    /// The time of the metrics by the server's monotonic clock. A reply is read from memory, so it is of now.
    pub(super) fn as_of(&self) -> u64 {
        if self.is_reply { self.now.local_ns } else { self.supervisor("written_local_ns").unwrap_or(0) }
    }

    /// For how long a server that has replied has not written its file.
    pub(super) fn unwritten_ms(&self) -> Option<f64> {
        let stored = self.supervisor("stored_local_ns").or_else(|| self.supervisor("written_local_ns"));
        stored.filter(|stored| self.is_reply && *stored > 0).map(|stored| ms(self.now.local_ns.saturating_sub(stored)))
    }

    pub(super) fn written_ago_ms(&self) -> Option<f64> {
        let written = self.supervisor("written_ns").filter(|written| *written > 0)?;
        Some(ms(self.now.wall_ns.saturating_sub(written)))
    }

    pub(super) fn uptime_ms(&self, running: bool) -> f64 {
        let until = if running { self.now.wall_ns } else { self.supervisor("written_ns").unwrap_or(0) };
        ms(until.saturating_sub(self.read.started_ns))
    }

    /// The workers' I/O backend at start, with a note if GSO was refused or AF_XDP was given up since.
    pub(super) fn engine(&self) -> Option<String> {
        let refused = self.read.sum("io", "batches_refused").is_some_and(|batches| batches > 0);
        let mut began = self.of_workers("engine")?;
        if self.read.sum("io", "bypass_failed").is_some_and(|workers| workers > 0) {
            began += "; has fallen back to io_uring since startup, because af_xdp lost datagrams (see the log)";
        }
        Some(if refused {
            format!(
                "{began}; the kernel has refused segmentation offload (gso) since startup, so some datagrams are sent \
                 one at a time"
            )
        } else {
            began
        })
    }

    /// The workers' values of one label: once if they agree, otherwise as a list.
    pub(super) fn of_workers(&self, name: &str) -> Option<String> {
        let workers = self.read.labels.get("cores")?.as_array()?;
        let mut said: Vec<&str> = workers.iter().filter_map(|worker| worker.get(name)?.as_str()).collect();
        said.dedup();
        (!said.is_empty()).then(|| said.join("; "))
    }

    pub(super) fn peers(&self, id: Option<u64>, servers: Option<u64>) -> Vec<Peer> {
        let Some(order) = self.read.block("order") else { return Vec::new() };
        let others = (1..=servers.unwrap_or(0)).filter(|other| Some(*other) != id);
        others.map(|other| self.peer(order, other, id)).collect()
    }

    /// What server `own_id` knows of server `id`.
    fn peer(&self, order: &ReadBlock, id: u64, own_id: Option<u64>) -> Peer {
        let index = usize::try_from(id - 1).unwrap_or(usize::MAX);
        // In these gauges, 0 means unknown.
        let known =
            |block: &ReadBlock, name: &str, index: usize| block.metric(name)?.value(index).filter(|value| *value > 0);

        let ms_ago = |name: &str| known(order, name, index).map(|ns| ms(self.as_of().saturating_sub(ns)));
        let heard = ms_ago("heard_ns");
        let is_heard = heard.is_some_and(|ms| ms < HEARD_WITHIN_MS);
        // Before the first configuration, servers do not report which peers they hear.
        let one_way_fault = if is_heard { ms_ago("hears_ns").map(|ms| ms >= HEARD_WITHIN_MS) } else { None };

        let delays = order.metric("delay_ns").and_then(|delays| delays.distribution(index));
        let delay_us =
            delays.and_then(|delay| Some(Delay { p50: us(delay.quantile(0.5)?), p9999: us(delay.quantile(0.9999)?) }));
        let recent = |name: &str| known(self.read.block("house")?, name, index).map(us);
        let recent_delay_us =
            recent("recent_delay_ns").zip(recent("recent_delay_max_ns")).map(|(p50, max)| RecentDelay { p50, max });

        let eps_ns = known(order, "clock_pair_ns", index);
        let loss_ppm = order.metric("clock_loss_ppm").and_then(|losses| u32::try_from(losses.value(index)?).ok());
        let loss = loss_ppm.map(|ppm| f64::from(ppm) / 1e6);

        // A server's entry for itself is the size that it is configured with.
        let own_index = own_id.and_then(|id| usize::try_from(id.checked_sub(1)?).ok());
        let configured = own_index.and_then(|index| known(order, "path_bytes", index));
        let path_bytes = known(order, "path_bytes", index);
        let path_narrow = path_bytes.zip(configured).map(|(carried, configured)| carried < configured);
        Peer { id, delay_us, recent_delay_us, eps_ns, loss, heard, one_way_fault, path_bytes, path_narrow }
    }

    pub(super) fn streams(&self, servers: Option<u64>) -> Vec<Stream> {
        let value = |name: &str, at: usize| self.read.block("order")?.metric(name)?.value(at);
        let servers = usize::try_from(servers.unwrap_or(0)).unwrap_or(0);
        let stream = |(at, server)| {
            Some(Stream { server, frames: value("stream_frames", at)?, promise_ns: value("stream_promise_ns", at)? })
        };
        (0..servers).zip(1..).filter_map(stream).collect()
    }

    pub(super) fn clock(&self) -> Clock {
        let value = |name: &str| self.read.block("order").and_then(|order| order.value(name));
        let known = value("clock_cluster_ns").is_some_and(|cluster| cluster > 0);
        let distrust = value("clock_distrust");
        let stamps = value("clock_stamps");
        let device = value("clock_device").and_then(Device::from_number);
        Clock {
            state: distrust.map(|why| if why == 0 { "trusted" } else { "not_trusted" }),
            distrust: distrust.and_then(Reason::from_number).map(Reason::words),
            reference: value("clock_reference").filter(|server| *server > 0),
            error_ns: value("clock_error_ns").filter(|error| *error != u64::MAX),
            offset_ns: value("clock_offset_ns").filter(|_| known).map(u64::cast_signed),
            drift_ppb: value("clock_drift_ppb").filter(|_| known).map(u64::cast_signed),
            stamps: if device == Some(Device::Used) { Some("hardware") } else { self.stamps() },
            // The flag 2 says that the kernel timestamps the datagrams that are sent.
            sent_stamps: stamps.map(|bits| if bits & 2 == 0 { "written" } else { "kernel" }),
            hardware_stamps: device.map(Device::words),
            wall_set: value("clock_wall_set"),
        }
    }

    /// Where received datagrams get their timestamps: all in the kernel, all only when read, or some of each.
    fn stamps(&self) -> Option<&'static str> {
        let received = self.read.sum("io", "received")?;
        let missing = self.read.sum("io", "stamps_missing")?;
        match (received, missing) {
            (0, _) => None,
            (_, 0) => Some("kernel"),
            (received, missing) if missing >= received => Some("read"),
            _ => Some("mixed"),
        }
    }

    pub(super) fn settings(&self) -> BTreeMap<String, Setting> {
        let values = |name| self.read.block("order").and_then(|order| order.metric(name));
        let Some(in_force) = values("settings_in_force") else { return BTreeMap::new() };
        let Some(offered) = values("settings_offered") else { return BTreeMap::new() };
        let known = in_force.values().zip(offered.values()).filter(|((_, in_force), _)| *in_force > 0);
        known.map(|((key, in_force), (_, offered))| (key.to_owned(), Setting { in_force, offered })).collect()
    }

    pub(super) fn rates(&self) -> BTreeMap<String, u64> {
        // A server that waits for its disk may reply with rates that are out of date.
        let supervisor = self.read.block("house").filter(|_| !self.is_reply || self.is_refreshed());
        let metrics = supervisor.map_or(&[][..], |supervisor| &supervisor.metrics);
        let rates = metrics.iter().filter(|metric| metric.entry.name.ends_with("_per_s"));
        rates.filter_map(|metric| Some((metric.entry.name.clone(), metric.value(0)?))).collect()
    }

    /// Sums the non-zero counts of several metrics by reason.
    /// Each metric is given as its block, its name, and a prefix for its reasons.
    pub(super) fn reasons(&self, metrics: &[(&str, &str, &str)]) -> BTreeMap<String, u64> {
        let mut found = BTreeMap::new();
        for (kind, name, prefix) in metrics {
            for metric in self.read.of_kind(kind).filter_map(|block| block.metric(name)) {
                for (reason, count) in metric.values().filter(|(_, count)| *count > 0) {
                    *found.entry(format!("{prefix}{reason}")).or_insert(0) += count;
                }
            }
        }
        found
    }

    pub(super) fn refused(&self) -> BTreeMap<String, u64> {
        let mut found = self.reasons(&[("order", "refused", ""), ("ingress", "turned_away", "")]);
        for cause in ["backlogged", "out_of_turn"] {
            if let Some(count @ 1..) = self.read.sum("order", cause) {
                found.insert(cause.to_owned(), count);
            }
        }
        found
    }

    pub(super) fn queues(&self) -> Vec<Queue> {
        let label = |name: &str| self.read.labels.get(name).and_then(Value::as_u64);
        let Some(order) = self.read.block("order") else { return Vec::new() };
        let mut queues = vec![
            Queue {
                name: "under_way".to_owned(),
                depth: order.value("under_way"),
                high_water: order.value("under_way_high"),
                capacity: label("requests_in_flight"),
            },
            Queue {
                name: "to_peers".to_owned(),
                depth: None,
                high_water: order.value("out_high"),
                capacity: label("out_max"),
            },
            Queue {
                name: "followers".to_owned(),
                depth: order.value("followers"),
                high_water: None,
                capacity: label("followers_max"),
            },
        ];
        for (at, ingress) in self.read.of_kind("ingress").enumerate() {
            let asked = |name: &str| order.metric(name).and_then(|metric| metric.value(at));
            queues.push(Queue {
                name: format!("ingress{}_to_order", ingress.instance),
                depth: asked("asked_depth"),
                high_water: asked("asked_high"),
                capacity: label("ring_depth"),
            });
            queues.push(Queue {
                name: format!("order_to_ingress{}", ingress.instance),
                depth: ingress.value("told_depth"),
                high_water: ingress.value("told_high"),
                capacity: label("ring_depth"),
            });
        }
        queues
    }

    pub(super) fn recent(&self) -> BTreeMap<&'static str, Option<BTreeMap<String, f64>>> {
        let of_stage = |stage: &'static str| {
            let metric =
                self.read.block("house").and_then(|supervisor| supervisor.metric(&format!("recent_{stage}_ns")));
            (stage, metric.map(|metric| metric.values().map(|(point, ns)| (point.to_owned(), us(ns))).collect()))
        };
        STAGES.into_iter().map(of_stage).collect()
    }

    pub(super) fn stages(&self) -> BTreeMap<&'static str, Option<Latency>> {
        let of_stage = |stage: &'static str| {
            let block = if stage == "answer_wait" { "ingress" } else { "order" };
            (stage, self.read.distribution(block, &format!("{stage}_ns")).as_ref().and_then(Latency::of))
        };
        STAGES.into_iter().map(of_stage).collect()
    }
}
