//! Tests that the datagrams which the XDP program redirects really arrive, for as long as the program is attached.
//!
//! **Why with real traffic.** Some drivers, such as ixgbevf and nfp, run the program but drop whatever it redirects,
//! without an error. A host cannot send a datagram to its own card, and Linux 6.1 does not say what a driver can do.
//! **Why the MTU.** With zero copy, the card writes all frames into our buffers, including those of other programs.
//! The drivers ice and i40e drop a frame that does not fit, before the program sees it.
//! **Not here**: the thread that looks, and the fallback (`switch`).
use super::netlink::Netlink;
use super::packet::ETHERNET;
use super::program::RedirectFlag;
use super::socket::{Arrivals, RECEIVED_MAX};

/// The largest MTU for zero copy. A frame may also have two VLAN tags and a checksum, of four bytes each.
pub(super) const ZERO_COPY_MTU_MAX: usize = RECEIVED_MAX - ETHERNET - 3 * 4;
/// So many looks must find new redirects, but no arrival. A single frame may be on its way, or lost by chance.
const LOOKS_IN_VAIN_MAX: u32 = 3;

/// Watches one device.
#[derive(Debug)]
pub(super) struct Watchdog {
    redirected: RedirectFlag,
    sockets: Vec<Arrivals>,
    /// The index of the device, if it uses zero copy.
    zero_copy_on: Option<u32>,
    /// The sockets' frames at the last look, as a sum that wraps.
    arrived: u32,
    looks_in_vain: u32,
}

impl Watchdog {
    pub(super) const fn new(redirected: RedirectFlag, sockets: Vec<Arrivals>, zero_copy_on: Option<u32>) -> Self {
        Self { redirected, sockets, zero_copy_on, arrived: 0, looks_in_vain: 0 }
    }

    /// Returns the reason if AF_XDP loses datagrams.
    pub(super) fn look(&mut self) -> Option<String> {
        if self.are_redirects_lost() {
            let why = "the datagrams that the XDP program redirects do not arrive. Some drivers, such as ixgbevf and \
                nfp, can run such a program but cannot redirect";
            return Some(why.to_owned());
        }
        let device = self.zero_copy_on?;
        let mtu = Netlink::open().and_then(|mut netlink| netlink.link(device)).ok()?.mtu;
        (mtu as usize > ZERO_COPY_MTU_MAX).then(|| {
            format!(
                "the MTU was raised to {mtu}, and zero copy would drop such long frames. A restart avoids zero copy"
            )
        })
    }

    fn are_redirects_lost(&mut self) -> bool {
        let arrived = self.sockets.iter().map(Arrivals::total).fold(0, u32::wrapping_add);
        // A full ring takes no more frames, and that is not the driver's fault.
        let is_receiving = arrived != self.arrived || self.sockets.iter().any(Arrivals::is_full);
        self.arrived = arrived;
        let has_redirected = self.redirected.take();
        if is_receiving {
            self.looks_in_vain = 0;
        } else if has_redirected {
            self.looks_in_vain += 1;
        }
        self.looks_in_vain >= LOOKS_IN_VAIN_MAX
    }
}
