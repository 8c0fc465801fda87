//! The socket of a client. It needs only POSIX, and uses Linux's extras where they exist.
//!
//! | | with the extras | without |
//! |---|---|---|
//! | path MTU | from the kernel; IP fragments only as a last resort | inferred from unanswered requests |
//! | buffers | beyond the system's limit, if the process may | up to the system's limit |
//! | many datagrams ([`super::gather`]) | one system call for a batch | one for each |
//! | servers whose hosts are off (`spare`) | hold up no other | may fill the send buffer |
//! | waits ([`crate::poll`]) | to the nanosecond | rounded up to milliseconds |
//!
//! With `ORDAIN_PLAIN_SOCKETS=1` in the environment, a client does without them on Linux too. Tests use that.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
#[cfg(target_os = "linux")]
use std::sync::atomic::{AtomicBool, Ordering};
#[cfg(target_os = "linux")]
use std::sync::{Mutex, PoisonError};

use nix::errno::Errno;
use nix::sys::socket::{SetSockOpt, getsockopt, setsockopt, sockopt};
use ordain_types::{LocalTime, Span};

#[cfg(target_os = "linux")]
use super::spare::{ClientSpares, Unsent, is_full};
use super::{SocketError, classify};
#[cfg(target_os = "linux")]
use crate::route::{self, Fragments, MtuDiscovery};
use crate::simulated;

/// Whether clients use Linux's extras.
#[cfg(target_os = "linux")]
pub(crate) fn has_extras() -> bool {
    static HAS: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::env::var_os("ORDAIN_PLAIN_SOCKETS").is_none_or(|value| value != "1"));
    *HAS
}

/// A nonblocking UDP socket.
#[derive(Debug)]
pub struct Udp {
    kind: Kind,
    /// Locked only while the send buffer is full.
    #[cfg(target_os = "linux")]
    spares: Mutex<ClientSpares>,
    /// The socket has taken a datagram since a spare was last tried. Relaxed: it guards no other data.
    #[cfg(target_os = "linux")]
    has_had_room: AtomicBool,
}

#[derive(Debug)]
enum Kind {
    Real(UdpSocket),
    Simulated(simulated::Socket),
}

impl Udp {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            #[cfg(target_os = "linux")]
            spares: Mutex::default(),
            #[cfg(target_os = "linux")]
            has_had_room: AtomicBool::new(false),
        }
    }

    /// Asks for a receive buffer of `bytes`, and also returns the size that it has got.
    pub fn bind(address: SocketAddr, bytes: usize) -> io::Result<(Self, usize)> {
        if let Some(socket) = simulated::Socket::bind() {
            return Ok((Self::new(Kind::Simulated(socket)), bytes.min(64 << 10)));
        }
        let socket = UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        let got = receive_buffer(&socket, bytes);
        Ok((Self::new(Kind::Real(socket)), got))
    }

    /// The system's socket, if it may use Linux's extras.
    #[cfg(target_os = "linux")]
    pub(super) fn with_extras(&self) -> Option<&UdpSocket> {
        if let Kind::Real(socket) = &self.kind { has_extras().then_some(socket) } else { None }
    }

    /// As [`UdpSocket::send_to`].
    #[inline]
    pub fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let sent = match &self.kind {
            Kind::Real(socket) => socket.send_to(datagram, to),
            Kind::Simulated(socket) => Ok(socket.send(to, datagram).map_or(0, |()| datagram.len())),
        };
        #[cfg(target_os = "linux")]
        if self.needs_spare(&sent)
            && let Some(real) = self.with_extras()
        {
            return self.send_through_spare(real, to, datagram, datagram.len()).map(|()| datagram.len());
        }
        sent
    }

    /// Sends datagrams of `segment` bytes that lie side by side in `data`.
    #[cfg(target_os = "linux")]
    pub(super) fn send_batch(&self, to: SocketAddr, data: &[u8], segment: usize) -> io::Result<()> {
        let real = self.with_extras().ok_or(io::ErrorKind::Unsupported)?;
        let sent = route::send_batch(real, None, to, data, segment);
        if self.needs_spare(&sent) { self.send_through_spare(real, to, data, segment) } else { sent }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn send_batch(&self, _: SocketAddr, _: &[u8], _: usize) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether a send has found the socket full. Notes it if the socket has taken the datagrams.
    #[cfg(target_os = "linux")]
    #[inline]
    fn needs_spare<T>(&self, sent: &io::Result<T>) -> bool {
        if sent.is_ok() {
            self.has_had_room.store(true, Ordering::Relaxed);
        }
        is_full(sent)
    }

    #[cfg(target_os = "linux")]
    #[cold]
    fn send_through_spare(&self, real: &UdpSocket, to: SocketAddr, data: &[u8], segment: usize) -> io::Result<()> {
        let unsent = Unsent { source: None, to, pieces: &[io::IoSlice::new(data)], segment };
        let mut spares = self.spares.lock().unwrap_or_else(PoisonError::into_inner);
        // Pairs with the store after each send. The flag guards no other memory.
        let has_had_room = self.has_had_room.swap(false, Ordering::Relaxed);
        if has_had_room {
            spares.note_progress();
        }
        spares.send(real, unsent)
    }

    /// As [`UdpSocket::recv_from`].
    #[inline]
    pub fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        match &self.kind {
            Kind::Real(socket) => socket.recv_from(buffer),
            Kind::Simulated(socket) => socket.receive(buffer).ok_or_else(|| io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.kind {
            Kind::Real(socket) => socket.as_fd(),
            Kind::Simulated(socket) => socket.as_fd(),
        }
    }
}

/// The socket of a client that sends much.
#[derive(Debug)]
pub struct ClientSocket {
    socket: Udp,
    receive_bytes: usize,
    check_mtu_at: LocalTime,
    #[cfg(target_os = "linux")]
    discovery: Option<MtuDiscovery>,
}

impl ClientSocket {
    /// Asks for a receive buffer of `bytes`, and half as much to send.
    pub fn bind(address: SocketAddr, bytes: usize) -> Result<Self, SocketError> {
        let failed = |step| move |cause| classify(step, address, cause);
        let (socket, receive_bytes) = Udp::bind(address, bytes).map_err(failed("bind"))?;
        if let Kind::Real(real) = &socket.kind {
            request_buffer(real, sockopt::SndBuf, bytes / 2);
        }
        #[cfg(target_os = "linux")]
        let discovery = socket.with_extras().and_then(|real| {
            // Without the capability for this, the size that was set above stays.
            let _ = setsockopt(real, sockopt::SndBufForce, &(bytes / 2));
            let discovery = MtuDiscovery::of(real, address);
            discovery.set(real, Fragments::LastResort).ok()?;
            Some(discovery)
        });
        Ok(Self {
            socket,
            receive_bytes,
            check_mtu_at: LocalTime::default(),
            #[cfg(target_os = "linux")]
            discovery,
        })
    }

    /// The socket itself, for calls that this type does not offer.
    #[must_use]
    pub const fn plain(&self) -> &Udp {
        &self.socket
    }

    /// The size that the receive buffer has got.
    #[must_use]
    pub const fn receive_bytes(&self) -> usize {
        self.receive_bytes
    }

    /// For a client whose shortest datagrams go unanswered: allows fragments if the kernel may not know the MTU of a
    /// path to `servers`. That lasts until the next call of [`Self::send_in_fragments`].
    #[cold]
    pub fn suspect_paths(&mut self, servers: &[SocketAddr], now: LocalTime) {
        if now < self.check_mtu_at {
            return;
        }
        self.check_mtu_at = now.plus(MTU_CHECK_PAUSE);
        if servers.iter().copied().any(is_at_mtu_floor) {
            // If this fails, it is tried again after the pause.
            #[cfg(target_os = "linux")]
            if let (Kind::Real(real), Some(discovery)) = (&self.socket.kind, self.discovery) {
                let _ = discovery.set(real, Fragments::Allowed);
            }
        }
    }

    /// Sends a datagram that the system has [refused as too long](is_too_long), in IP fragments.
    pub fn send_in_fragments(&self, to: SocketAddr, datagram: &[u8]) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if let (Kind::Real(real), Some(discovery)) = (&self.socket.kind, self.discovery) {
            discovery.set(real, Fragments::Allowed)?;
            let sent = self.socket.send_to(datagram, to).map(drop);
            discovery.set(real, Fragments::LastResort)?;
            return sent;
        }
        self.socket.send_to(datagram, to).map(drop)
    }
}

/// Linux records no IPv4 path MTU below a floor: `net.ipv4.route.min_pmtu`, but on some kernels this many bytes.
const MTU_FLOOR: usize = 1_280;
/// Asking for a path's MTU takes four system calls, so a socket's owner does it at most this often.
pub const MTU_CHECK_PAUSE: Span = Span::secs(1);

/// Whether the path to `to` may be narrower than the kernel's figure `mtu`.
///
/// On such a path the kernel refuses nothing that is too long, and a router drops it unless it may be fragmented.
#[must_use]
pub const fn may_be_mtu_floor(to: SocketAddr, mtu: usize) -> bool {
    to.is_ipv4() && mtu <= MTU_FLOOR
}

/// [`may_be_mtu_floor`], with the figure that the kernel has now.
#[must_use]
pub fn is_at_mtu_floor(to: SocketAddr) -> bool {
    const IPV4_AND_UDP_HEADERS: usize = 28;
    path_payload_max(to).is_some_and(|payload| may_be_mtu_floor(to, payload + IPV4_AND_UDP_HEADERS))
}

/// Whether a send failed because the datagram exceeds the path MTU.
#[must_use]
pub fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EMSGSIZE)
}

/// The longest UDP payload to `to` without fragments, if the system tells.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux tells"))]
#[must_use]
pub fn path_payload_max(to: SocketAddr) -> Option<usize> {
    #[cfg(target_os = "linux")]
    if has_extras() && !simulated::is_running() {
        return route::path_payload_max(to);
    }
    None
}

/// Asks for a receive buffer of `bytes`, and returns the size that it has got.
fn receive_buffer(socket: &UdpSocket, bytes: usize) -> usize {
    request_buffer(socket, sockopt::RcvBuf, bytes);
    #[cfg(target_os = "linux")]
    if has_extras() {
        // Without the capability for this, the size that was set above stays.
        let _ = setsockopt(socket, sockopt::RcvBufForce, &bytes);
    }
    // Linux reports twice the size, to allow for its own overhead.
    let factor = if cfg!(target_os = "linux") { 2 } else { 1 };
    getsockopt(socket, sockopt::RcvBuf).map_or(bytes.min(64 << 10), |reported| reported / factor)
}

/// Linux caps a size that is too large, but the BSDs and macOS refuse it. A sandbox may refuse any.
fn request_buffer(socket: &UdpSocket, option: impl SetSockOpt<Val = usize> + Copy, mut bytes: usize) {
    loop {
        match setsockopt(socket, option, &bytes) {
            Err(Errno::ENOBUFS | Errno::EINVAL) if bytes > 1 << 16 => bytes /= 2,
            _ => return,
        }
    }
}
