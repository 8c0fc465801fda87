//! What another back end needs to work in front of this one: it shares the send queue, the sleep and the counters.
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;

use io_uring::{opcode, types};

use super::{KIND_SHIFT, Uring, WATCH};
use crate::backend::{Counters, SocketId};

impl Uring {
    /// Makes a sleep also end when `fd` is readable.
    pub(crate) fn watching(self, fd: RawFd) -> Self {
        Self { watched: Some(fd), watch_armed: false, ..self }
    }

    /// Arms the poll for one event. A multishot poll would cost a spinning worker a system call for every datagram.
    pub(super) fn arm_watch(&mut self) {
        if let Some(fd) = self.watched
            && !self.watch_armed
        {
            let entry = opcode::PollAdd::new(types::Fd(fd), libc::POLLIN.unsigned_abs().into()).build();
            self.watch_armed = self.push(&entry.user_data(WATCH << KIND_SHIFT));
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
