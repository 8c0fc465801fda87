//! Sets AF_XDP up on one network device: a socket for each queue and each ordinary socket, then the program.
//!
//! **Invariants.** The program is attached last and through a link, which the kernel removes when the process ends in
//! any way. A failure leaves the device as it was. Another program is never replaced.
//! While the program is attached, the driver refuses to reduce its queues, or to raise its MTU too far.
//! **Why each queue has a whole socket buffer.** One sender's burst arrives at a single queue.
//! **Limits**: [`QUEUES_MAX`], [`RELEASE_TIMEOUT`]. **Not here**: whether AF_XDP is wanted (`path`).
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use ordain_os::clock;
use ordain_os::net::Socket;
use ordain_types::Span;

use super::error::USE_IO_URING;
use super::netlink::Netlink;
use super::policies::{Policies, Redirects};
use super::program::{self, RedirectFlag, Rule, SocketMap};
use super::socket::{self, FRAME, Receiver, Sender, Sizes};
use super::switch::{Meter, Switch};
use super::watchdog::{Watchdog, ZERO_COPY_MTU_MAX};
use super::{Bypass, XdpError, neighbours};
use crate::device;
use crate::uring::WATCHED_PER_SOCKET;

/// Each queue costs frames for every socket, and a look at its rings in every turn.
pub(super) const QUEUES_MAX: u32 = 16;
const _: () = assert!(QUEUES_MAX <= WATCHED_PER_SOCKET, "the io_uring watches a socket's receiver on each queue");
/// How long to wait for the kernel to release the device from a process that has just ended.
const RELEASE_TIMEOUT: Span = Span::secs(2);

/// The device in use.
struct Device {
    name: String,
    index: u32,
    addresses: Vec<IpAddr>,
    is_veth: bool,
}

/// An ordinary socket that the device serves.
struct Served<'a> {
    worker: usize,
    index: u16,
    socket: &'a Socket,
}

/// The source address with which a socket that is bound to `local` would send to `peer`.
fn source_toward(local: IpAddr, peer: SocketAddr) -> Option<SocketAddr> {
    // Connecting sends nothing, but makes the kernel choose a source address.
    let probe = UdpSocket::bind((local, 0)).ok()?;
    probe.connect(peer).ok()?;
    probe.local_addr().ok()
}

impl Device {
    /// The device that has the address `local`. If that stands for all addresses, it is the one that leads to `peer`.
    fn of(local: SocketAddr, peer: Option<SocketAddr>) -> Result<Self, XdpError> {
        let own = if local.ip().is_unspecified() {
            peer.and_then(|peer| source_toward(local.ip(), peer))
        } else {
            Some(local)
        };
        let no_route = || {
            XdpError::new(
                "cannot tell which network device to use, because this host has no route to a server",
                format!("add a route, or {USE_IO_URING}"),
            )
        };
        let own = own.ok_or_else(no_route)?;
        let all = device::addresses();
        // Several devices may have the same link-local address. Its zone is the index of the one that is meant.
        let zone = if let SocketAddr::V6(own) = own { own.scope_id() } else { 0 };
        let index = |name: &str| nix::net::if_::if_nametoindex(name).unwrap_or(0);
        let is_in_zone = |name: &str| zone == 0 || zone == index(name);
        let found = all.iter().find(|(name, ip)| *ip == own.ip() && is_in_zone(name));
        let Some((name, _)) = found.filter(|_| !own.ip().is_loopback()) else {
            let reason = format!("{} is not the address of a network device (loopback does not count)", own.ip());
            return Err(XdpError::new(reason, format!("use the address of a network device, or {USE_IO_URING}")));
        };
        let link = Netlink::open().and_then(|mut netlink| netlink.link(index(name)));
        let kind = link.map(|link| link.kind).unwrap_or_default();
        if let Some(error) = XdpError::stacked(name, &kind) {
            return Err(error);
        }
        let addresses = all.iter().filter(|(other, _)| other == name).map(|(_, ip)| *ip).collect();
        Ok(Self { name: name.clone(), index: index(name), addresses, is_veth: kind == "veth" })
    }

    fn failed(&self, what: &'static str) -> impl Fn(io::Error) -> XdpError {
        move |cause| XdpError::system(what, &self.name, &cause)
    }

    /// The device's addresses at which a socket receives.
    fn addresses_of(&self, socket: &Socket) -> impl Iterator<Item = IpAddr> {
        let bound = socket.local().ip();
        let receives_at =
            move |ip: &IpAddr| *ip == bound || (bound.is_unspecified() && ip.is_ipv4() == bound.is_ipv4());
        self.addresses.iter().copied().filter(receives_at)
    }

    /// Checks that the device is ours to use, and returns its MTU.
    fn check(&self, netlink: &mut Netlink) -> Result<u32, XdpError> {
        let name = &self.name;
        let link = until_released(|| netlink.link(self.index), |link| link.as_ref().is_ok_and(|it| it.program != 0));
        let link = link.map_err(self.failed("read the state of"))?;
        if !link.is_ethernet {
            return Err(XdpError::new(format!("{name} is not an Ethernet device"), USE_IO_URING));
        }
        if link.program != 0 {
            let named = program::name(link.program).map(|name| format!(" `{name}`")).unwrap_or_default();
            let reason = format!("{name} already has the XDP program{named} with id {}", link.program);
            return Err(XdpError::new(
                reason,
                format!("stop the process that owns it (see `ip link show {name}`), or {USE_IO_URING}"),
            ));
        }
        if device::strips_vlan_tags(name) {
            tracing::info!(
                "af_xdp: {name} strips VLAN tags, so this server cannot tell VLANs apart and accepts datagrams from \
                 all of them. To keep VLANs separate, run `ethtool -K {name} rxvlan off`"
            );
        }
        Ok(link.mtu)
    }
}

/// Explains why the program could not be attached to the device `name`.
pub(super) fn not_attached(name: &str, mtu: u32, cause: &io::Error) -> XdpError {
    if !matches!(cause.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EINVAL | libc::ERANGE)) {
        return XdpError::system("attach the XDP program to", name, cause);
    }
    let queues = device::receive_queues(name);
    let queues_max = device::receive_queues_max(name);
    XdpError::refused(name, &device::driver(name), mtu, queues, queues_max)
}

/// Checks that there is a device for this address.
pub(crate) fn find_device(local: SocketAddr, peer: Option<SocketAddr>) -> Result<(), XdpError> {
    Device::of(local, peer).map(drop)
}

/// Repeats `attempt` while its result `is_busy`, for at most [`RELEASE_TIMEOUT`].
fn until_released<T>(mut attempt: impl FnMut() -> T, is_busy: impl Fn(&T) -> bool) -> T {
    let end = clock::monotonic().plus(RELEASE_TIMEOUT);
    loop {
        let result = attempt();
        if !is_busy(&result) || clock::monotonic() >= end {
            return result;
        }
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

/// One rule for each address and port. Sockets that share a port are neighbours in `served`.
fn rules(device: &Device, served: &[Served<'_>]) -> Vec<Rule> {
    let mut rules = Vec::new();
    let mut first = 0;
    for sharing in served.chunk_by(|one, other| one.socket.local() == other.socket.local()) {
        let socket = sharing[0].socket;
        let count = sharing.len();
        rules.extend(device.addresses_of(socket).map(|ip| Rule {
            to: (ip, socket.local().port()).into(),
            first,
            count,
        }));
        first += count;
    }
    rules
}

/// The workers' sockets that receive on the device, sorted by address. A socket's index here is its *slot*.
fn served_by<'a>(device: &Device, workers: &[Vec<&'a Socket>]) -> Vec<Served<'a>> {
    let mut served = Vec::new();
    for (worker, sockets) in workers.iter().enumerate() {
        for (index, socket) in (0..).zip(sockets) {
            if device.addresses_of(socket).next().is_some() {
                served.push(Served { worker, index, socket });
            }
        }
    }
    served.sort_by_key(|it| it.socket.local());
    served
}

/// One worker's AF_XDP sockets, in the form that [`Bypass`] holds them.
struct WorkerSockets {
    receivers: Vec<(u16, Receiver)>,
    senders: Vec<Option<(u16, Sender)>>,
}

impl WorkerSockets {
    fn new(sockets: &[&Socket]) -> Self {
        Self { receivers: Vec::new(), senders: sockets.iter().map(|_| None).collect() }
    }

    fn add(&mut self, served: &Served<'_>, receiver: Receiver, sender: Option<Sender>) {
        self.receivers.push((served.index, receiver));
        // Our frames forbid fragmentation, so they stand in only for a socket that does too.
        if let Some(sender) = sender
            && served.socket.sets_dont_fragment()
        {
            self.senders[usize::from(served.index)] = Some((served.socket.local().port(), sender));
        }
    }
}

/// Returns each worker's share of the device.
pub(crate) fn attach(workers: &[Vec<&Socket>], peer: Option<SocketAddr>) -> Result<Vec<Bypass>, XdpError> {
    let first = workers.iter().flatten().next().filter(|_| cfg!(target_endian = "little"));
    let reason = "kernel bypass needs a little-endian CPU and at least one open socket";
    let first = first.ok_or_else(|| XdpError::new(reason, USE_IO_URING))?;
    let device = Device::of(first.local(), peer)?;
    let served = served_by(&device, workers);
    let all_queues = device::receive_queues(&device.name);
    let queues = all_queues.min(QUEUES_MAX);
    let map = SocketMap::new(queues, served.len()).map_err(device.failed("make a socket map for"))?;
    let mut netlink = Netlink::open().map_err(device.failed("read the state of"))?;
    let mtu = device.check(&mut netlink)?;

    let sizes = Sizes {
        sockets: served.len(),
        // One sender's burst, such as a state transfer, arrives at one queue.
        receive: (first.receive_buffer().got / FRAME).next_power_of_two().clamp(512, 8_192),
        driver: device::receive_ring(&device.name),
        fits_mtu: mtu as usize <= ZERO_COPY_MTU_MAX,
    };
    let mut by_worker: Vec<_> = workers.iter().map(|sockets| WorkerSockets::new(sockets)).collect();
    let mut is_zero_copy = false;
    let mut arrivals = Vec::new();
    let mut redirects = Redirects::new(map);
    for queue in 0..queues {
        let is_busy = |opened: &io::Result<_>| opened.as_ref().is_err_and(|it| it.raw_os_error() == Some(libc::EBUSY));
        let opened = until_released(|| socket::open(device.index, queue, sizes), is_busy);
        let opened = opened.map_err(device.failed("open a socket on"))?;
        for (slot, (receiver, sender)) in opened.into_iter().enumerate() {
            redirects.add(queue, slot, receiver.fd()).map_err(device.failed("fill the socket map of"))?;
            is_zero_copy |= receiver.is_zero_copy();
            arrivals.push(receiver.arrivals());
            by_worker[served[slot].worker].add(&served[slot], receiver, sender);
        }
    }
    let redirected = RedirectFlag::new().map_err(device.failed("make a map for"))?;
    let program = program::load(&redirects.map, &redirected, device.index, &rules(&device, &served));
    let program = program.map_err(device.failed("load the XDP program, which needs Linux 6.1 or later, on"))?;
    // The policies are applied before the program runs, so that no datagram passes them by.
    let policies = Policies::read(served.iter().map(|it| it.socket.local()).collect(), &redirects);
    let policies = policies.map_err(device.failed("read the IPsec policies and routing rules for"))?;
    let watchdog = Watchdog::new(redirected, arrivals, is_zero_copy.then_some(device.index));
    let switch = Switch::attach(program, device.index, watchdog);
    let switch = switch.map_err(|cause| not_attached(&device.name, mtu, &cause))?;
    let started = switch.start(device.name.clone(), device.is_veth);
    started.map_err(device.failed("start the thread that monitors the traffic of"))?;

    let mode = if is_zero_copy { "zero-copy" } else { "copy" };
    let mut description = format!("af_xdp {mode} on {}, {queues} of {all_queues} queues", device.name);
    if !sizes.fits_mtu {
        description += &format!(" (zero copy needs an MTU of at most {ZERO_COPY_MTU_MAX})");
    }
    let watch =
        neighbours::Watch { netlink, policies, device: device.index, name: device.name.clone(), queues: all_queues };
    let neighbours = watch.start(redirects, workers.len());
    let neighbours = neighbours.map_err(device.failed("start the thread that tracks the neighbour (ARP) table of"))?;
    let mut bypasses = Vec::with_capacity(workers.len());
    for (sockets, neighbours) in by_worker.into_iter().zip(neighbours) {
        bypasses.push(Bypass {
            receivers: sockets.receivers,
            senders: sockets.senders,
            neighbours,
            device: device.index,
            description: description.clone(),
            meter: Meter::new(&switch),
        });
    }
    Ok(bypasses)
}
