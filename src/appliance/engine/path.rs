//! Chooses the back end of a process's workers: io_uring, plain sockets, or AF_XDP in front of io_uring.
//!
//! **The rule of `auto`**: io_uring if the kernel grants it, or else plain sockets. Never AF_XDP, which passes the
//! host's firewall.
//! **Invariants**: a fallback is never silent; see [`Backends::fallback`].
//! **Not here**: the back ends (`uring`, `plain`, `xdp`).
use std::collections::VecDeque;
use std::net::SocketAddr;

use ordain_os::net::Socket;
use ordain_types::enum_with_text;

use super::backend::Backend;
use super::plain::Plain;
use super::sockets::Sockets;
use super::uring::{Granted, Uring, UringConfig, UringError};
use super::waker::Sleeper;
pub use super::xdp::XdpError;
use super::xdp::{self, Bypass, Xdp};

enum_with_text! {
    /// How datagrams travel between the network device and a worker.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum Path {
        /// io_uring where it is possible, or else plain sockets.
        Auto => "auto",
        /// Through the kernel's network stack.
        IoUring => "io_uring",
        /// Past it. Where that is not possible, the start fails.
        AfXdp => "af_xdp",
        /// Through the stack, with ordinary system calls.
        Plain => "plain",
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
    path: Path,
    /// Why `auto` has not taken io_uring.
    refused: Option<UringError>,
    /// Whether the kernel may count a worker's sleep in io_uring as a wait for a disk.
    sleeps_as_iowait: bool,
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
        // The capabilities go even if attaching has failed.
        let attached = if path == Path::AfXdp { xdp::attach(workers, peer) } else { Ok(Vec::new()) };
        xdp::give_up_capabilities();
        Ok(Self { bypasses: attached?.into(), path, refused: None, sleeps_as_iowait: false })
    }

    /// For trying the part of `path` that uses the kernel's stack. No device is touched.
    #[must_use]
    pub fn without_bypass(path: Path) -> Self {
        Self { bypasses: VecDeque::new(), path, refused: None, sleeps_as_iowait: false }
    }

    /// The warning if `auto` has fallen back to plain sockets: what that costs, why, and the fix.
    #[must_use]
    pub fn fallback(&self) -> Option<String> {
        self.refused.as_ref().map(|why| {
            format!(
                "falling back to plain sockets. They need more system calls, so latency is higher and peak throughput \
                 is lower. Cause: {why}. If plain sockets are fast enough for you, silence this warning by setting \
                 engine.path to `plain`"
            )
        })
    }

    /// A note for the operator, if idle workers will look as if they waited for a disk. To sleep elsewhere instead
    /// would cost two more system calls at each wake-up.
    #[must_use]
    pub fn note_on_iowait(&self) -> Option<&'static str> {
        self.sleeps_as_iowait.then_some(
            "this kernel may count the idle time of the server's threads as iowait, in `top`, `vmstat` and \
             /proc/pressure/io. That does not mean that a disk is slow. Linux 6.15 and later count it as idle",
        )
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
        config.check(sockets.len())?;
        let asked = (self.path != Path::Plain).then(|| Granted::ask(&config, &sockets, &sleeper));
        let sockets = config.with_send_buffers(sockets)?;
        let uring = match asked {
            Some(Ok(granted)) => Uring::with(granted, sockets, sleeper),
            // Only `auto` falls back, and not for a lack of descriptors: without them, no path gets far.
            Some(Err(why)) if self.path != Path::Auto || matches!(why, UringError::TooManyFiles) => return Err(why),
            Some(Err(why)) => {
                self.refused = Some(why);
                return self.make_plain(&config, sockets, sleeper);
            }
            None => {
                self.refused = None;
                return self.make_plain(&config, sockets, sleeper);
            }
        };
        self.sleeps_as_iowait |= !uring.features().no_iowait;
        Ok(match self.bypasses.pop_front() {
            Some(bypass) => Box::new(Xdp::new(uring, bypass)),
            None => Box::new(uring),
        })
    }

    fn make_plain(
        &self,
        config: &UringConfig,
        sockets: Sockets,
        sleeper: Sleeper,
    ) -> Result<Box<dyn Backend>, UringError> {
        let is_fallback = self.refused.is_some();
        Ok(Box::new(Plain::new(config, sockets, sleeper, is_fallback)?))
    }
}
