//! The harness: nothing here is needed to run a bank.
//!
//! | file | job |
//! |---|---|
//! | [`site`] | the temporary directory and the processes: start, kill, clean up |
//! | [`roles`] | what those processes run |
//! | [`answers`] | what the Tx hosts were told |
//! | [`measure`] | the two columns |
//! | [`faults`] | transactions to skip, a shard that is down, a paused twin, and kill -9 under load |
//! | [`serial`] | the serial execution that everything must equal |

mod answers;
mod faults;
mod measure;
pub(crate) mod roles;
mod serial;
mod site;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::bank::Result;

const ACCOUNTS: u32 = 30_000;
const OPENING_BALANCE: i64 = 1_000;
/// The longest that anything may take to happen.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(quick: bool) -> Result<()> {
    let interrupted = on_signal(&[SIGINT, SIGTERM, SIGHUP])?;
    let mut site = site::Site::new()?;
    let work = async {
        site.start().await?;
        let mut serial = serial::Serial::new(&site)?;
        measure::run(&mut site, &mut serial, quick).await?;
        faults::run(&mut site, &mut serial, quick).await
    };
    let interrupt = async {
        while !interrupted.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = interrupt => return Err("interrupted".into()),
        result = work => result.inspect_err(|_| site.print_logs())?,
    }
    drop(site);
    println!("balances equal serial execution");
    Ok(())
}

/// A flag that these signals set.
fn on_signal(signals: &[i32]) -> Result<Arc<AtomicBool>> {
    let flag = Arc::default();
    for signal in signals {
        signal_hook::flag::register(*signal, Arc::clone(&flag))?;
    }
    Ok(flag)
}

/// Polls until `check` returns something.
async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        if let Some(found) = check().await? {
            return Ok(found);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Err(format!("waited {TIMEOUT:?} in vain for {what}").into())
}

/// Polls until `condition` holds.
async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    wait_for(what, async || if condition().await? { Ok(Some(())) } else { Ok(None) }).await
}

async fn within<T>(what: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(TIMEOUT, work).await.map_err(|_| format!("waited {TIMEOUT:?} in vain for {what}"))?
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<()> {
    if holds { Ok(()) } else { Err(otherwise().into()) }
}
