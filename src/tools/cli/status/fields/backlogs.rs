//! The fields `data` and `backlogs` of `ordain status --json`.
use ordain_stats::backlogs::standstills::Standstill;
use ordain_stats::backlogs::{Lag, dropped_standby};
use ordain_stats::read::ReadBlock;
use ordain_types::SERVERS_MAX;
use serde::Serialize;

/// The transactions' data that a server retains.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Data {
    /// Whether the order has had data or a registered participant.
    pub in_force: bool,
    /// The data of the retained records.
    pub retained_bytes: u64,
    /// The most that is retained (`ledger.retain_data`); null until data is in force.
    pub limit_bytes: Option<u64>,
    /// The members' settings, as far as this server knows them.
    pub offers: Vec<Offer>,
    /// The memory that this server waits for before it can deliver again.
    pub memory_lacking_bytes: u64,
}

/// The limits for which a member has set memory aside.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Offer {
    /// The server's id.
    pub server: usize,
    /// Its `ledger.retain_data`.
    pub retain_data_bytes: u64,
    /// Its `ledger.backlog`.
    pub backlog_bytes: u64,
}

/// The registered participants.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Backlogs {
    /// How many there are.
    pub registered: u64,
    /// How many cursors they and the whole order have, with a name or without.
    pub cursors: u64,
    /// How many cursors their rules have dropped since the order began.
    pub cursors_dropped: u64,
    /// A standby whose cursor was dropped, and has not been added again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped_standby: Option<String>,
    /// All quotas together.
    pub quotas_bytes: u64,
    /// The most that those may be (`ledger.backlog`); null until data is in force.
    pub limit_bytes: Option<u64>,
    /// The cursors that hold the largest share of their quota, the fullest first.
    pub fullest: Vec<Lag>,
    /// Up to four services that stand still, first those of which no replica listens.
    pub standstills: Vec<Standstill>,
}

impl Data {
    pub(crate) fn of(order: &ReadBlock) -> Option<Self> {
        let limit_bytes = Some(order.value("data_limit_bytes")?).filter(|bytes| *bytes > 0);
        let in_force = order.value("data_in_force")? == 1;
        let retained_bytes = order.value("data_retained_bytes")?;
        let offer = |at| {
            let bytes = |name| order.metric(name)?.value(at).filter(|bytes| *bytes > 0);
            let retain_data_bytes = bytes("data_offer_bytes")?;
            let backlog_bytes = bytes("backlog_offer_bytes")?;
            Some(Offer { server: at + 1, retain_data_bytes, backlog_bytes })
        };
        let offers = (0..SERVERS_MAX).filter_map(offer).collect();
        let memory_lacking_bytes = order.value("memory_lacking_bytes").unwrap_or(0);
        Some(Self { in_force, retained_bytes, limit_bytes, offers, memory_lacking_bytes })
    }
}

impl Backlogs {
    pub(crate) fn of(order: &ReadBlock) -> Option<Self> {
        Some(Self {
            registered: order.value("registered_participants")?,
            cursors: order.value("cursors").or(order.value("registered_participants"))?,
            cursors_dropped: order.value("cursors_dropped").unwrap_or(0),
            dropped_standby: dropped_standby(|name, at| order.metric(name)?.value(at)).map(|id| id.name().to_owned()),
            quotas_bytes: order.value("backlog_quotas_bytes")?,
            limit_bytes: Some(order.value("backlog_limit_bytes")?).filter(|bytes| *bytes > 0),
            fullest: Lag::read(|name, at| order.metric(name)?.value(at)),
            standstills: Standstill::read(|name, at| order.metric(name)?.value(at)),
        })
    }
}
