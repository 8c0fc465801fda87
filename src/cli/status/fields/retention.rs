//! How far back a server remembers, as the field `retention` of `ordain status --json`.
use std::time::Duration;

use ordain_stats::read::ReadBlock;
use ordain_stats::warnings::{RETENTION_NEAR, retention_settings};
use serde::Serialize;

/// How long a retry has to get its answer.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Retention {
    /// The seconds that the records cover. A later retry does not get its place. Null while no record was dropped.
    pub records_s: Option<f64>,
    /// The seconds that the remembered ids cover. A later retry is refused even if it has no place. Null while no id
    /// was forgotten.
    pub ids_s: Option<f64>,
    /// Whether a retry that comes too late is refused. Not while a server of an older version takes part.
    pub retries_checked: bool,
    /// The settings that limit it.
    #[serde(skip)]
    pub(crate) settings: &'static str,
}

impl Retention {
    pub(crate) fn of(order: &ReadBlock) -> Option<Self> {
        let seconds = |name| order.value(name).filter(|ns| *ns > 0).map(|ns| Duration::from_nanos(ns).as_secs_f64());
        let retries_checked = order.value("retries_checked")? == 1;
        let settings = retention_settings(|name| order.value(name));
        Some(Self { records_s: seconds("retention_ns"), ids_s: seconds("id_retention_ns"), retries_checked, settings })
    }

    /// The warning, if a retry has little time.
    pub(crate) fn warning(&self) -> Option<String> {
        let seconds = self.records_s.filter(|s| *s < Duration::from_nanos(RETENTION_NEAR.get()).as_secs_f64())?;
        Some(format!("retention covers only {seconds:.1} s: raise {}", self.settings))
    }

    /// Its line in a server's page.
    pub(crate) fn words(&self) -> String {
        let covers =
            |seconds: Option<f64>| seconds.map_or_else(|| "the whole order".to_owned(), |s| format!("{s:.1} s"));
        let checked = if self.retries_checked { "are refused" } else { "are not checked" };
        format!("records cover {}, ids {}; late retries {checked}", covers(self.records_s), covers(self.ids_s))
    }
}
