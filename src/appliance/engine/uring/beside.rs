//! What another back end needs to work in front of this one: it shares the send queue, the sleep and the counters.
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;

use io_uring::{opcode, types};

use super::{KIND_SHIFT, Uring, WATCH, WATCHED_PER_SOCKET};
use crate::backend::{Counters, SocketId};

/// A further descriptor that ends a sleep when it is readable.
pub(super) struct Watched {
    fd: RawFd,
    pub(super) is_armed: bool,
}

impl Uring {
    /// Makes a sleep also end when one of `fds` is readable.
    ///
    /// The ring polls each itself. An epoll over them would be called for every datagram, even while the worker is
    /// awake.
    pub(crate) fn watching(self, fds: impl Iterator<Item = RawFd>) -> Self {
        let watched: Box<[Watched]> = fds.map(|fd| Watched { fd, is_armed: false }).collect();
        assert!(
            watched.len() <= self.ports.len() * WATCHED_PER_SOCKET as usize,
            "the completion ring has room for all"
        );
        Self { watched, ..self }
    }

    /// Arms each poll for one event. A multishot poll would cost a spinning worker a system call for every datagram.
    pub(super) fn arm_watched(&mut self) {
        for index in 0..self.watched.len() {
            let Watched { fd, is_armed } = self.watched[index];
            if !is_armed {
                let entry = opcode::PollAdd::new(types::Fd(fd), libc::POLLIN.unsigned_abs().into()).build();
                self.watched[index].is_armed = self.push(&entry.user_data((WATCH << KIND_SHIFT) | index as u64));
            }
        }
    }

    pub(crate) fn counters_mut(&mut self) -> &mut Counters {
        &mut self.sockets.counters
    }

    /// The id for a datagram that has arrived at the address `local` of the socket with this index.
    pub(crate) fn socket_at(&mut self, index: u16, local: IpAddr) -> SocketId {
        let port = &mut self.sockets.ports[usize::from(index)];
        let mut id = SocketId::new(index);
        if port.socket.local().ip().is_unspecified() {
            id.local = port.locals.number(local);
        }
        id
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.sockets.sends.has_pending()
    }

    /// The sockets that allow fragments for a while, as a bit mask of indexes.
    pub(crate) const fn fragmenting(&self) -> u64 {
        self.sockets.fragmenting
    }

    pub(crate) fn is_full(&self) -> bool {
        self.sockets.sends.is_full()
    }

    /// Offers `take` the queued datagrams that are in batches shorter than `bulk`, each with its socket, its source
    /// unless the kernel is to pick that, and its destination. Those for which it returns true leave the queue.
    pub(crate) fn divert(
        &mut self,
        bulk: u16,
        mut take: impl FnMut(SocketId, Option<IpAddr>, SocketAddr, &[u8]) -> bool,
    ) {
        let ports = &self.sockets.ports;
        self.sockets
            .sends
            .divert(bulk, |socket, to, data| take(socket, ports[socket.index()].source(socket), to, data));
    }
}
