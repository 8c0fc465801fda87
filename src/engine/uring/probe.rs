//! Start-up probe: do datagrams come with the kernel's receive stamp, through a ring like those that will be used?
//!
//! **Why tried, not asked.** A kernel may accept SO_TIMESTAMPING and deliver no stamps with a multishot receive. A server that
//! learns that from its peers' first datagrams has measured delays wrongly by then.
//! **Limits**: `TRIES` datagrams of this process to itself over the loopback, `PATIENCE` each.
use super::{Uring, UringConfig};
use crate::engine::backend::{Backend as _, Io as _, SocketId};
use crate::engine::clock;
use crate::engine::net::{Socket, SocketOptions};
use crate::engine::wake::Bell;
use crate::types::Span;

/// The kernel enables stamping for the host shortly after the first request, so the first datagrams may lack stamps.
const TRIES: usize = 20;
const PATIENCE: Span = Span::millis(10);
/// The pause between tries. On a busy host, enabling stamps takes some milliseconds.
const PAUSE: Span = Span::millis(5);

/// Whether datagrams carry stamps. `None` if the probe could not run; code that needs the same resource reports why.
#[must_use]
pub fn stamps_come() -> Option<bool> {
    let socket = Socket::bind(([127, 0, 0, 1], 0).into(), SocketOptions::default()).ok()?;
    let (asked, local) = (socket.stamps(), socket.local());
    if !asked {
        return Some(false);
    }
    let config = UringConfig { receive_buffers: 4, send_buffers: 4, ..UringConfig::default() };
    let mut ring = Uring::new(config, vec![socket], Bell::new().ok()?).ok()?;
    ring.start().ok()?;
    let (mut came, mut stamped) = (false, false);
    for _ in 0..TRIES {
        ring.send_bytes(SocketId::new(0), local, b"stamped?").ok()?;
        let until = clock::monotonic().plus(PATIENCE);
        let mut got = 0;
        while got == 0 && clock::monotonic() < until {
            ring.wait(Some(until));
            ring.fetch();
            got = ring.receive(1, &mut |datagram| stamped |= datagram.stamp.is_some());
        }
        came |= got > 0;
        if stamped {
            return Some(true);
        }
        ring.wait(Some(clock::monotonic().plus(PAUSE)));
    }
    came.then_some(false)
}
