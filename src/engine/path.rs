//! Chooses the back end of a process's workers: io_uring alone, or AF_XDP in front of it.
//!
//! **The rule of `auto`.** Copying every frame loses to the kernel's offloads under bulk load, and on a veth pair an
//! XDP program even turns them off. So `auto` takes AF_XDP if the driver has zero copy, or if no socket uses offloads.
//! **Invariants**: a fallback is never silent; [`Backend::describe`] gives its reason.
//! **Not here**: the back ends (`uring`, `xdp`).
use std::collections::VecDeque;
use std::net::SocketAddr;

use ordain_os::net::Socket;
use ordain_types::enum_with_text;

use super::backend::Backend;
use super::uring::{Uring, UringConfig, UringError};
use super::waker::Sleeper;
pub use super::xdp::XdpError;
use super::xdp::{self, Bypass, Xdp};

enum_with_text! {
    /// How datagrams travel between the network device and a worker.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum Path {
        /// AF_XDP where it is possible and better.
        Auto => "auto",
        /// Through the kernel's network stack.
        IoUring => "io_uring",
        /// Past it. Where that is not possible, the start fails.
        AfXdp => "af_xdp",
    }
    /// Its name in settings and flags.
    pub const fn name;
}

impl Path {
    /// Checks what can be known without changing the device, which a running server may be using.
    pub fn check(self, local: SocketAddr, peer: Option<SocketAddr>) -> Result<(), XdpError> {
        if self == Self::AfXdp { xdp::find_device(local, peer) } else { Ok(()) }
    }
}

/// Makes the back ends of a process's workers.
#[derive(Debug)]
#[non_exhaustive]
pub struct Backends {
    /// One for each worker that has no back end yet, if AF_XDP is used.
    bypasses: VecDeque<Bypass>,
    /// Why `auto` has not taken it.
    declined: Option<XdpError>,
}

impl Backends {
    /// Prepares `path` for workers with these sockets, on the device of the first socket's address. If that socket is
    /// bound to all addresses, it is the device that leads to `peer`.
    ///
    /// Unless it runs as root, the calling thread then gives up the capabilities that AF_XDP needs.
    ///
    /// # Errors
    /// Why [`Path::AfXdp`] is not possible, with the fix.
    pub fn open(path: Path, workers: &[Vec<&Socket>], peer: Option<SocketAddr>) -> Result<Self, XdpError> {
        let needs_zero_copy = path == Path::Auto && workers.iter().flatten().any(|socket| socket.gathers());
        let attached = if path == Path::IoUring { Ok(Vec::new()) } else { xdp::attach(workers, peer, needs_zero_copy) };
        xdp::give_up_capabilities();
        match attached {
            Ok(bypasses) => Ok(Self { bypasses: bypasses.into(), declined: None }),
            Err(why) if path == Path::Auto => Ok(Self { bypasses: VecDeque::new(), declined: Some(why) }),
            Err(why) => Err(why),
        }
    }

    /// The memory that AF_XDP takes, in bytes. Ask before the first [`Self::make`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bypasses.iter().map(Bypass::bytes).sum()
    }

    /// The back end of the next worker, whose sockets these are.
    ///
    /// # Errors
    /// As [`Uring::new`].
    pub fn make(
        &mut self,
        config: UringConfig,
        sockets: Vec<Socket>,
        sleeper: Sleeper,
    ) -> Result<Box<dyn Backend>, UringError> {
        let remark = self.declined.as_ref().map(|why| format!("; not af_xdp: {}", why.reason()));
        let uring = Uring::new(config, sockets, sleeper)?.with_remark(remark.unwrap_or_default());
        Ok(match self.bypasses.pop_front() {
            Some(bypass) => Box::new(Xdp::new(uring, bypass)),
            None => Box::new(uring),
        })
    }
}
