#![expect(unsafe_code, reason = "memory shared with the kernel")]
//! AF_XDP sockets: their rings, and the pool of frames that all sockets of a queue share.
//!
//! **Why shared.** The kernel gives a queue one pool, with one fill ring and one completion ring, but the sockets
//! belong to several workers. So these two rings are lock-free for any number of threads. The other rings have one
//! owner.
//! **Invariants.** A receive frame is ours from its descriptor until it is in the fill ring. A send frame is ours
//! unless it is marked as busy. The pool has frames for all receive rings and for the driver, so even a frozen process
//! does not starve the host's other traffic, which in zero-copy mode arrives in these frames too.
//! **Limits**: [`Sizes`], [`SEND_FRAMES`]. **Not here**: what is in a frame (`packet`).
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use memmap2::{MmapOptions, MmapRaw};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, getsockopt, recv, send, setsockopt, sockopt};
use nix::{getsockopt_impl, setsockopt_impl, sockopt_impl};

use crate::sockets::Pages;

/// The bytes of a frame.
pub(super) const FRAME: usize = 2_048;
/// The longest frame that can be received: the kernel keeps 256 bytes of headroom.
pub(super) const RECEIVED_MAX: usize = FRAME - 256;
/// Send frames of each socket.
const SEND_FRAMES: usize = 512;
/// The bits of an address that are the offset within its frame. The kernel ignores them in a fill ring's entry.
const OFFSET_MASK: u64 = FRAME as u64 - 1;

sockopt_impl!(Memory, SetOnly, libc::SOL_XDP, libc::XDP_UMEM_REG, libc::xdp_umem_reg);
sockopt_impl!(FillSize, SetOnly, libc::SOL_XDP, libc::XDP_UMEM_FILL_RING, usize);
sockopt_impl!(CompletionSize, SetOnly, libc::SOL_XDP, libc::XDP_UMEM_COMPLETION_RING, usize);
sockopt_impl!(ReceiveSize, SetOnly, libc::SOL_XDP, libc::XDP_RX_RING, usize);
sockopt_impl!(SendSize, SetOnly, libc::SOL_XDP, libc::XDP_TX_RING, usize);
sockopt_impl!(Offsets, GetOnly, libc::SOL_XDP, libc::XDP_MMAP_OFFSETS, libc::xdp_mmap_offsets);
sockopt_impl!(Statistics, GetOnly, libc::SOL_XDP, libc::XDP_STATISTICS, libc::xdp_statistics);
sockopt_impl!(Options, GetOnly, libc::SOL_XDP, libc::XDP_OPTIONS, libc::xdp_options);

/// A ring shared with the kernel. Its indexes wrap.
///
/// Whoever produces stores its index with Release after the entries, and the consumer loads it with Acquire. The
/// consumer's index goes back the same way.
#[derive(Debug)]
struct Ring {
    map: MmapRaw,
    offsets: libc::xdp_ring_offset,
    size: u32,
    /// The words of an entry: an address, and in a descriptor also a length.
    words: usize,
}

impl Ring {
    fn map(fd: &OwnedFd, at: u64, offsets: libc::xdp_ring_offset, size: usize, words: usize) -> io::Result<Self> {
        let len = index(offsets.desc) + 8 * words * size;
        let map = MmapOptions::new().offset(at).len(len).populate().map_raw(fd)?;
        Ok(Self { map, offsets, size: u32::try_from(size).map_err(io::Error::other)?, words })
    }

    fn at<T>(&self, offset: usize) -> &T {
        // SAFETY: `T` is an atomic at an offset that the kernel has named, or in an entry; so it is aligned and mapped.
        unsafe { &*self.map.as_ptr().wrapping_add(offset).cast() }
    }

    fn producer(&self) -> &AtomicU32 {
        self.at(index(self.offsets.producer))
    }

    fn consumer(&self) -> &AtomicU32 {
        self.at(index(self.offsets.consumer))
    }

    fn word(&self, entry: u32, word: usize) -> &AtomicU64 {
        self.at(index(self.offsets.desc) + 8 * ((entry & (self.size - 1)) as usize * self.words + word))
    }

    fn len(&self) -> u32 {
        let consumed = self.consumer().load(Acquire);
        self.producer().load(Acquire).wrapping_sub(consumed)
    }

    /// Whether the kernel looks at this ring only after a system call.
    fn needs_wakeup(&self) -> bool {
        self.at::<AtomicU32>(index(self.offsets.flags)).load(Relaxed) & libc::XDP_RING_NEED_WAKEUP != 0
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("it lies in a mapping")
}

/// The frames of one queue: those for sending, then those for receiving.
#[derive(Debug)]
struct Pool {
    frames: Pages,
    /// The number of frames, for each socket.
    share: usize,
    fill: Ring,
    completion: Ring,
    /// For each send frame, whether the kernel has it.
    busy: Box<[AtomicBool]>,
}

impl Pool {
    /// Gives a receive frame to the kernel. The ring has room for all.
    ///
    /// An entry names the lap in which it was written. So a thread can see that another has written the next entry but
    /// not yet published it, and does that for it instead of waiting.
    fn refill(&self, address: u64) {
        loop {
            let next = self.fill.producer().load(Acquire);
            let entry = self.fill.word(next, 0);
            // The kernel rounds an entry down to the start of its frame, so the offset's bits are free to hold the lap.
            // Laps count from 1, so the zeroed entries of a new ring are of the lap before, which makes them free.
            let lap = u64::from(next / self.fill.size + 1) & OFFSET_MASK;
            let old = entry.load(Acquire);
            let is_free = old.wrapping_add(1) & OFFSET_MASK == lap;
            let is_ours =
                is_free && entry.compare_exchange(old, (address & !OFFSET_MASK) | lap, AcqRel, Relaxed).is_ok();
            // Publish the entry, whoever wrote it. This fails only if another thread has done so.
            let _ = self.fill.producer().compare_exchange(next, next.wrapping_add(1), AcqRel, Relaxed);
            if is_ours {
                return;
            }
        }
    }

    /// Frees the frames that the kernel has sent, whichever socket they belong to.
    fn reap(&self) {
        let ring = &self.completion;
        loop {
            let next = ring.consumer().load(Acquire);
            if next == ring.producer().load(Acquire) {
                return;
            }
            let address = ring.word(next, 0).load(Relaxed);
            if ring.consumer().compare_exchange(next, next.wrapping_add(1), AcqRel, Relaxed).is_ok() {
                // Release: pairs with the load in `Sender::push`, which then writes the frame.
                self.busy[index(address) / FRAME].store(false, Release);
            }
        }
    }
}

/// The receiving half of a socket.
#[derive(Debug)]
pub(super) struct Receiver {
    fd: Arc<OwnedFd>,
    ring: Arc<Ring>,
    pool: Arc<Pool>,
    drops_seen: u32,
}

/// Another thread's view of what a socket receives, whether or not its worker reads that.
#[derive(Debug)]
pub(super) struct Arrivals(Arc<Ring>);

impl Arrivals {
    /// The frames so far; the count wraps.
    pub(super) fn total(&self) -> u32 {
        self.0.producer().load(Acquire)
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= self.0.size
    }
}

/// How many frames the kernel has dropped at a socket; the count wraps.
pub(super) fn dropped(fd: BorrowedFd<'_>) -> Option<u32> {
    let counted = getsockopt(&fd, Statistics).ok()?;
    u32::try_from(counted.rx_dropped.wrapping_add(counted.rx_ring_full) & u64::from(u32::MAX)).ok()
}

impl Receiver {
    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    pub(super) fn arrivals(&self) -> Arrivals {
        Arrivals(Arc::clone(&self.ring))
    }

    pub(super) fn is_zero_copy(&self) -> bool {
        getsockopt(&self.fd, Options).is_ok_and(|options| options.flags & libc::XDP_OPTIONS_ZEROCOPY != 0)
    }

    /// Its share of the pool's frames.
    pub(super) fn share(&self) -> usize {
        self.pool.share
    }

    pub(super) fn waiting(&self) -> u32 {
        self.ring.len()
    }

    /// The drops since they were last counted. Asks the kernel only if the ring is full.
    pub(super) fn new_drops(&mut self) -> u64 {
        if self.waiting() != self.ring.size {
            return 0;
        }
        let Some(total) = dropped(self.fd()) else { return 0 };
        let new = total.wrapping_sub(self.drops_seen);
        self.drops_seen = total;
        new.into()
    }

    /// Passes up to `max` frames to `take`.
    pub(super) fn receive(&mut self, max: usize, mut take: impl FnMut(&[u8])) {
        let first = self.ring.consumer().load(Relaxed);
        let count = self.waiting().min(max.try_into().unwrap_or(u32::MAX));
        for entry in (0..count).map(|at| first.wrapping_add(at)) {
            let address = self.ring.word(entry, 0).load(Relaxed);
            let len = self.ring.word(entry, 1).load(Relaxed);
            // The high half of that word has options. The low bits of the address are the offset within its frame.
            let len = index(len & u64::from(u32::MAX)).min(FRAME - index(address & OFFSET_MASK));
            // SAFETY: the bytes lie in one frame of the pool, which the kernel does not touch until it is given back.
            take(unsafe { std::slice::from_raw_parts(self.pool.frames.at(index(address)), len) });
            self.pool.refill(address);
        }
        if count > 0 {
            self.ring.consumer().store(first.wrapping_add(count), Release);
            if self.pool.fill.needs_wakeup() {
                // This call only wakes the driver. If it fails, the next one does.
                let _ = recv(self.fd.as_raw_fd(), &mut [], MsgFlags::MSG_DONTWAIT);
            }
        }
    }
}

/// The sending half of a socket. Each entry of its ring has a frame of its own.
#[derive(Debug)]
pub(super) struct Sender {
    fd: Arc<OwnedFd>,
    ring: Ring,
    pool: Arc<Pool>,
    first_frame: usize,
    /// The frames pushed since the kernel was last told, or that it had no room for.
    unsent: u32,
}

/// What became of the attempts to send.
#[derive(Debug, Default)]
pub(super) struct Kicked {
    pub(super) calls: u64,
    /// Frames that the device has dropped.
    pub(super) dropped: u64,
    /// Frames for a device that is down or gone. They leave late if it comes up again.
    pub(super) unreachable: u64,
    /// The device had no room for some.
    pub(super) must_retry: bool,
}

impl Sender {
    /// Gives a socket its send ring. `slot` is its index among the sockets that share `pool`, and selects its frames.
    fn new(fd: &Arc<OwnedFd>, pool: &Arc<Pool>, offsets: libc::xdp_ring_offset, slot: usize) -> io::Result<Self> {
        setsockopt(fd, SendSize, &SEND_FRAMES)?;
        setsockopt(fd, sockopt::SndBuf, &(SEND_FRAMES * FRAME))?;
        // An entry has two words: an address and a length.
        let ring = Ring::map(fd, libc::XDP_PGOFF_TX_RING.cast_unsigned(), offsets, SEND_FRAMES, 2)?;
        Ok(Self { fd: Arc::clone(fd), ring, pool: Arc::clone(pool), first_frame: slot * SEND_FRAMES, unsent: 0 })
    }

    /// Lets `write` fill a frame and return its length. Returns false if no frame is free.
    pub(super) fn push(&mut self, kicked: &mut Kicked, write: impl FnOnce(&mut [u8]) -> usize) -> bool {
        let next = self.ring.producer().load(Relaxed);
        let frame = self.first_frame + next as usize % SEND_FRAMES;
        let is_free = |sender: &Self| !sender.pool.busy[frame].load(Acquire) && sender.ring.len() < sender.ring.size;
        if !is_free(self) {
            // Have the kernel send all that is in the ring, which frees frames.
            self.unsent = self.ring.len();
            self.kick(kicked);
            self.pool.reap();
            if !is_free(self) {
                return false;
            }
        }
        // SAFETY: the frame is this sender's, and the kernel is done with it.
        let len = write(unsafe { std::slice::from_raw_parts_mut(self.pool.frames.at(frame * FRAME), FRAME) });
        self.pool.busy[frame].store(true, Relaxed);
        self.ring.word(next, 0).store((frame * FRAME) as u64, Relaxed);
        self.ring.word(next, 1).store(len as u64, Relaxed);
        self.ring.producer().store(next.wrapping_add(1), Release);
        self.unsent += 1;
        true
    }

    /// Has the kernel send what was pushed. It takes a few dozen frames in one call.
    pub(super) fn kick(&mut self, kicked: &mut Kicked) {
        let unsent = std::mem::take(&mut self.unsent);
        if unsent == 0 {
            return;
        }
        // The driver must see the frames, or this thread its request for a wake-up.
        std::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
        while self.ring.needs_wakeup() {
            let before = self.ring.len();
            kicked.calls += 1;
            match send(self.fd.as_raw_fd(), &[], MsgFlags::MSG_DONTWAIT) {
                Ok(_) => break,
                Err(errno @ (Errno::EAGAIN | Errno::EBUSY | Errno::ENOBUFS | Errno::ENOMEM)) => {
                    // EBUSY means that the kernel took one frame from the ring, and the device dropped it.
                    kicked.dropped += u64::from(errno == Errno::EBUSY);
                    if self.ring.len() == before {
                        // The kernel took nothing, so another call now would not help.
                        self.unsent = before;
                        kicked.must_retry |= before > 0;
                        break;
                    }
                }
                Err(_) => {
                    kicked.unreachable += u64::from(unsent);
                    break;
                }
            }
        }
        self.pool.reap();
    }
}

/// The sizes of a queue's pool.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) sockets: usize,
    /// The entries of each socket's receive ring, a power of two.
    pub(super) receive: usize,
    /// The frames that the driver may hold.
    pub(super) driver: usize,
    /// Whether a frame holds whatever the device may receive. Otherwise the driver must not use zero copy.
    pub(super) fits_mtu: bool,
}

/// A nonblocking socket of a family or protocol that nix does not know.
pub(super) fn raw_socket(family: i32, protocol: i32) -> io::Result<OwnedFd> {
    // SAFETY: no pointers.
    let fd = Errno::result(unsafe {
        libc::socket(family, libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK, protocol)
    })?;
    // SAFETY: the descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

impl Pool {
    /// Allocates the frames, and registers them with `fd`. The first `send_frames` are for sending. The kernel gets the
    /// others at once, to receive into.
    fn new(fd: &OwnedFd, sizes: Sizes, send_frames: usize) -> io::Result<Self> {
        let receive_frames = (sizes.sockets * sizes.receive + sizes.driver).next_multiple_of(64);
        let all = send_frames + receive_frames;
        let frames = Pages::new(all * FRAME)?;
        // SAFETY: all zeroes are valid numbers.
        let mut memory: libc::xdp_umem_reg = unsafe { std::mem::zeroed() };
        memory.addr = frames.at(0).expose_provenance() as u64;
        memory.len = (all * FRAME) as u64;
        memory.chunk_size = FRAME.try_into().map_err(io::Error::other)?;
        setsockopt(fd, Memory, &memory)?;
        let fills = receive_frames.next_power_of_two();
        let completions = send_frames.next_power_of_two();
        setsockopt(fd, FillSize, &fills)?;
        setsockopt(fd, CompletionSize, &completions)?;
        let offsets = getsockopt(fd, Offsets)?;
        // An entry of these two rings is one word: the address of a frame.
        let pool = Self {
            frames,
            share: all / sizes.sockets,
            fill: Ring::map(fd, libc::XDP_UMEM_PGOFF_FILL_RING, offsets.fr, fills, 1)?,
            completion: Ring::map(fd, libc::XDP_UMEM_PGOFF_COMPLETION_RING, offsets.cr, completions, 1)?,
            busy: (0..send_frames).map(|_| AtomicBool::new(false)).collect(),
        };
        for frame in send_frames..all {
            pool.refill((frame * FRAME) as u64);
        }
        Ok(pool)
    }
}

/// Opens the sockets of a queue. Those of queue 0 also send. The driver uses zero copy if it can and may.
pub(super) fn open(device: u32, queue: u32, sizes: Sizes) -> io::Result<Vec<(Receiver, Option<Sender>)>> {
    let owner = Arc::new(raw_socket(libc::AF_XDP, 0)?);
    let send_frames = if queue == 0 { sizes.sockets * SEND_FRAMES } else { 0 };
    let pool = Arc::new(Pool::new(&owner, sizes, send_frames)?);
    let flags = libc::XDP_USE_NEED_WAKEUP | if sizes.fits_mtu { 0 } else { libc::XDP_COPY };
    let open_socket = |slot| {
        // The first socket has registered the pool. The others share it, and inherit its flags when they bind.
        let fd = if slot == 0 { Arc::clone(&owner) } else { Arc::new(raw_socket(libc::AF_XDP, 0)?) };
        let offsets = getsockopt(&fd, Offsets)?;
        setsockopt(&fd, ReceiveSize, &sizes.receive)?;
        // An entry of a socket's own rings has two words: an address and a length.
        let ring = Ring::map(&fd, libc::XDP_PGOFF_RX_RING.cast_unsigned(), offsets.rx, sizes.receive, 2)?;
        let sender = if queue == 0 { Some(Sender::new(&fd, &pool, offsets.tx, slot)?) } else { None };
        let address = libc::sockaddr_xdp {
            sxdp_family: libc::AF_XDP.try_into().map_err(io::Error::other)?,
            sxdp_flags: if slot == 0 { flags } else { libc::XDP_SHARED_UMEM },
            sxdp_ifindex: device,
            sxdp_queue_id: queue,
            sxdp_shared_umem_fd: owner.as_raw_fd().cast_unsigned(),
        };
        let len = size_of_val(&address).try_into().map_err(io::Error::other)?;
        // SAFETY: an address of the length given.
        Errno::result(unsafe { libc::bind(fd.as_raw_fd(), (&raw const address).cast(), len) })?;
        Ok((Receiver { fd, ring: Arc::new(ring), pool: Arc::clone(&pool), drops_seen: 0 }, sender))
    };
    (0..sizes.sockets).map(open_socket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ring in private memory, whose indexes are about to wrap.
    fn ring(size: u32) -> Ring {
        let map = MmapOptions::new().len(64 + 8 * size as usize).map_anon().unwrap().into();
        let offsets = libc::xdp_ring_offset { producer: 0, consumer: 8, flags: 16, desc: 64 };
        let ring = Ring { map, offsets, size, words: 1 };
        let first = 0_u32.wrapping_sub(4 * size);
        for index in [ring.producer(), ring.consumer()].iter() {
            index.store(first, Relaxed);
        }
        for entry in 0..size {
            ring.word(entry, 0).store(u64::from(first / size) & OFFSET_MASK, Relaxed);
        }
        ring
    }

    /// The test plays the kernel, and hands each frame straight back to the thread that owns it.
    #[test]
    fn threads_that_share_a_fill_ring_lose_no_frame_and_give_none_twice() {
        const THREADS: usize = 4;
        const EACH: usize = 64;
        const ROUNDS: usize = 200;
        let busy = (0..THREADS * EACH).map(|_| AtomicBool::new(false)).collect();
        let pool = &Pool { frames: Pages::new(1).unwrap(), share: 0, fill: ring(256), completion: ring(1), busy };
        std::thread::scope(|scope| {
            for thread in 0..THREADS {
                scope.spawn(move || {
                    for frame in (0..ROUNDS * EACH).map(|at| thread * EACH + at % EACH) {
                        while pool.busy[frame].swap(true, AcqRel) {
                            std::thread::yield_now();
                        }
                        pool.refill((frame * FRAME + 256) as u64);
                    }
                });
            }
            for _ in 0..THREADS * EACH * ROUNDS {
                while pool.fill.len() == 0 {
                    std::thread::yield_now();
                }
                let address = pool.fill.word(pool.fill.consumer().load(Relaxed), 0).load(Relaxed);
                pool.fill.consumer().fetch_add(1, Release);
                assert!(pool.busy[index(address) / FRAME].swap(false, AcqRel), "{address} was not given");
            }
        });
        assert_eq!(pool.fill.len(), 0);
    }
}
