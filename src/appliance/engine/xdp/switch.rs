//! Keeps the XDP program attached, except on a veth device that receives in bulk, or once `watchdog` has found that
//! AF_XDP loses datagrams. Without the program, the network stack receives and sends everything.
//!
//! **Why bulk.** While a veth device has a program, its peer loses segmentation offload. Every sender's batch is then
//! cut into single packets and copied, before the program sees it. So no program can give bulk its cheap path back. To
//! pass such packets on to the stack costs even more than to redirect them.
//! **Why only veth.** A card gets single packets from the wire in any case, and some drivers drop the link at a change.
//! **Why sizes tell.** Ordain's senders fill a datagram before they begin the next, so batches consist of long ones.
//! Unlike batches, sizes look the same on both paths, so a switch cannot change its own reason.
//! **Invariants.** All datagrams arrive by one path at a time. So only a switch can reorder a few, or lose those that
//! wait in the device. The protocol repairs both.
//! **Limits**: the program is detached at most once in [`LOOKS_TO_ATTACH`] looks.
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use super::attach::not_attached;
use super::netlink::Netlink;
use super::program;
use super::watchdog::Watchdog;
use crate::backend::Counters;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// With fewer datagrams between two looks, the cost of receiving does not matter.
const BUSY_FROM: u64 = 500;
/// The mean length of the datagrams from which they count as bulk, and that below which they count as small.
const BULK_FROM: u64 = 512;
const SMALL_BELOW: u64 = 256;
/// How many looks in a row must call for a switch. The stack is never much slower, so the return to AF_XDP can wait.
const LOOKS_TO_DETACH: u32 = 2;
const LOOKS_TO_ATTACH: u32 = 40;
/// A worker reports after so many datagrams, so that it seldom writes to shared memory.
const REPORT_EVERY: u64 = 64;

/// What has arrived, by either path.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    datagrams: u64,
    bytes: u64,
}

/// The path by which the device's datagrams arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Inbound {
    Bypass,
    Stack,
}

impl Traffic {
    /// The faster path for the traffic between two looks; `None` if neither is clearly faster.
    fn faster_path(self) -> Option<Inbound> {
        if self.datagrams < BUSY_FROM {
            return Some(Inbound::Bypass);
        }
        match self.bytes / self.datagrams {
            ..SMALL_BELOW => Some(Inbound::Bypass),
            BULK_FROM.. => Some(Inbound::Stack),
            _ => None,
        }
    }
}

/// Decides when to switch.
#[derive(Debug)]
struct Judge {
    current: Inbound,
    /// How many looks in a row have found the other path faster.
    looks_against: u32,
}

impl Judge {
    /// Takes the traffic since the last look, and returns the path to switch to, if it is time for that.
    fn look(&mut self, traffic: Traffic) -> Option<Inbound> {
        let Some(faster) = traffic.faster_path().filter(|faster| *faster != self.current) else {
            self.looks_against = 0;
            return None;
        };
        self.looks_against += 1;
        let looks_needed = match faster {
            Inbound::Stack => LOOKS_TO_DETACH,
            Inbound::Bypass => LOOKS_TO_ATTACH,
        };
        if self.looks_against < looks_needed {
            return None;
        }
        self.looks_against = 0;
        Some(faster)
    }
}

/// The program on its device. It is detached for good when the last worker has dropped this, or the process has died.
#[derive(Debug)]
pub(super) struct Switch {
    program: OwnedFd,
    device: u32,
    /// The program is attached while this is open. No worker takes the lock.
    link: Mutex<Option<OwnedFd>>,
    /// Only the switch's thread takes the lock. It lives here so that its hold on the sockets ends with the workers.
    watchdog: Mutex<Watchdog>,
    /// Tells the workers that the program is detached.
    is_detached: AtomicBool,
    /// Why the program is detached for good.
    failure: OnceLock<String>,
    /// What the workers have reported since the last look.
    datagrams: AtomicU64,
    bytes: AtomicU64,
}

impl Switch {
    pub(super) fn attach(program: OwnedFd, device: u32, watchdog: Watchdog) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            link: Mutex::new(Some(program::attach(&program, device)?)),
            program,
            device,
            watchdog: Mutex::new(watchdog),
            is_detached: AtomicBool::new(false),
            failure: OnceLock::new(),
            datagrams: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }))
    }

    /// Starts the thread that detaches and attaches the program. `name` is the device's.
    pub(super) fn start(self: &Arc<Self>, name: String, is_veth: bool) -> io::Result<()> {
        let switch = Arc::downgrade(self);
        std::thread::Builder::new().name("xdp-switch".to_owned()).spawn(move || run(&switch, &name, is_veth))?;
        Ok(())
    }

    fn take_traffic(&self) -> Traffic {
        // Relaxed: they are only counts.
        Traffic { datagrams: self.datagrams.swap(0, Ordering::Relaxed), bytes: self.bytes.swap(0, Ordering::Relaxed) }
    }

    /// Needs no capability, since the program is loaded already.
    fn set(&self, path: Inbound) -> io::Result<()> {
        let link = match path {
            Inbound::Bypass => Some(program::attach(&self.program, self.device)?),
            Inbound::Stack => None,
        };
        self.set_link(link);
        Ok(())
    }

    fn set_link(&self, link: Option<OwnedFd>) {
        // Relaxed: it guards no data, and a worker may send by either path at any time.
        self.is_detached.store(link.is_none(), Ordering::Relaxed);
        *self.link.lock().unwrap_or_else(PoisonError::into_inner) = link;
    }

    /// Detaches the program for good.
    fn fall_back(&self, name: &str, why: String) {
        tracing::warn!(
            "af_xdp: falling back to io_uring on {name} until the next start, because {why}. To silence this warning, \
             set engine.path to `io_uring`"
        );
        self.failure.get_or_init(|| why);
        self.set_link(None);
    }
}

/// The thread's loop. It ends once all workers are gone, or AF_XDP has failed.
fn run(switch: &Weak<Switch>, name: &str, is_veth: bool) {
    super::give_up_capabilities();
    let mut judge = Judge { current: Inbound::Bypass, looks_against: 0 };
    let mut has_warned = false;
    loop {
        std::thread::park_timeout(LOOK_EVERY);
        let Some(switch) = switch.upgrade() else { return };
        let failure = switch.watchdog.lock().unwrap_or_else(PoisonError::into_inner).look();
        if let Some(why) = failure {
            return switch.fall_back(name, why);
        }
        if !is_veth {
            continue;
        }
        let Some(path) = judge.look(switch.take_traffic()) else { continue };
        if let Err(cause) = switch.set(path) {
            if !has_warned {
                warn_of_failed_attach(name, switch.device, &cause);
                has_warned = true;
            }
            // The judge calls for the switch again after `LOOKS_TO_ATTACH` looks.
            continue;
        }
        has_warned = false;
        judge.current = path;
        match path {
            Inbound::Stack => {
                tracing::info!(
                    "af_xdp: {name} is receiving bulk traffic, so this server now receives through the network stack, \
                     which is faster for such traffic"
                )
            }
            Inbound::Bypass => {
                tracing::info!("af_xdp: the bulk traffic has ended, so {name} bypasses the network stack again")
            }
        }
    }
}

fn warn_of_failed_attach(name: &str, device: u32, cause: &io::Error) {
    // The MTU may have been raised while the program was detached.
    let link = Netlink::open().and_then(|mut netlink| netlink.link(device));
    let error = not_attached(name, link.map_or(0, |link| link.mtu), cause);
    let pause = (LOOK_EVERY * LOOKS_TO_ATTACH).as_secs();
    tracing::warn!(
        "datagrams are arriving through the network stack, because this server cannot reattach its XDP program \
         (retrying every {pause} s). Cause: {error}"
    );
}

/// A worker's hold on the switch, through which it reports what it receives.
#[derive(Debug)]
pub(super) struct Meter {
    switch: Arc<Switch>,
    reported: Traffic,
}

impl Meter {
    pub(super) fn new(switch: &Arc<Switch>) -> Self {
        Self { switch: Arc::clone(switch), reported: Traffic::default() }
    }

    /// Whether the device receives through the network stack.
    #[inline]
    pub(super) fn is_detached(&self) -> bool {
        // Relaxed: see `Switch::set_link`.
        self.switch.is_detached.load(Ordering::Relaxed)
    }

    /// Why AF_XDP was given up, if it was.
    #[inline]
    pub(super) fn failure(&self) -> Option<&str> {
        self.switch.failure.get().map(String::as_str)
    }

    #[inline]
    pub(super) fn report(&mut self, counters: &Counters) {
        let datagrams = counters.received - self.reported.datagrams;
        if datagrams < REPORT_EVERY {
            return;
        }
        // Relaxed: see `Switch::take_traffic`.
        self.switch.datagrams.fetch_add(datagrams, Ordering::Relaxed);
        self.switch.bytes.fetch_add(counters.received_bytes - self.reported.bytes, Ordering::Relaxed);
        self.reported = Traffic { datagrams: counters.received, bytes: counters.received_bytes };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many looks at this traffic the judge switches, if it ever does.
    fn looks_until_switch(current: Inbound, pattern: &[(u64, u64)]) -> Option<usize> {
        let mut judge = Judge { current, looks_against: 0 };
        let mut looks = pattern.iter().cycle().take(1_000);
        let index =
            looks.position(|&(datagrams, len)| judge.look(Traffic { datagrams, bytes: datagrams * len }).is_some());
        index.map(|index| index + 1)
    }

    #[test]
    fn only_lasting_bulk_takes_the_stack_and_only_its_lasting_end_leaves_it() {
        let idle = (0, 0);
        let few_long = (100, 1_400);
        let small = (50_000, 90);
        let mixed = (50_000, 400);
        let bulk = (50_000, 1_400);
        for (pattern, to_stack, to_bypass) in [
            (&[idle][..], None, Some(40)),
            (&[few_long], None, Some(40)),
            (&[small], None, Some(40)),
            (&[mixed], None, None),
            (&[bulk], Some(2), None),
            (&[bulk, small], None, None),
        ] {
            assert_eq!(looks_until_switch(Inbound::Bypass, pattern), to_stack, "{pattern:?}");
            assert_eq!(looks_until_switch(Inbound::Stack, pattern), to_bypass, "{pattern:?}");
        }
    }
}
