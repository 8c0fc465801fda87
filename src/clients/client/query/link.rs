//! The socket of a client that has no session: it seals and opens datagrams, and answers address validation.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};

use ordain_os::clock;
use ordain_os::net::gather::{Gather, Inbox};
use ordain_os::net::portable::Udp;
use ordain_os::net::refusal::RefusedSend;
use ordain_session::channel::Channel;
use ordain_session::outbox::{Outbox, Path};
use ordain_session::version::unless_too_old;
use ordain_types::{Instance, LocalTime, Principal, SERVERS_MAX, ServerId, SessionId};
use ordain_wire::address_validation::Challenge;
use ordain_wire::auth::{NameError, principal_id};
use ordain_wire::bulk::Extras;
use ordain_wire::client::{Open, ToClientMessages, parse_to_client, put_session};
use ordain_wire::data::reads_long;
use ordain_wire::encryption::Encryption;
use ordain_wire::history::Landmark;
use ordain_wire::{BodyWriter, ClientEnvelope, Full, Opened, PAYLOAD_MAX, PAYLOAD_MIN};

use crate::cluster::Cluster;
use crate::connector::Connector;
use crate::names::Names;
use crate::random::seed;
use crate::refused_sends::RefusedSends;
use crate::superseded::Superseded;

/// The receive buffer that is asked for.
const BUFFER: usize = 4 << 20;
/// About how many datagrams are read at once, so that a flood cannot keep the caller here.
const RECEIVE_MAX: usize = 8_192;

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) cluster: Cluster,
    /// Bytes of the receive buffer that the system has granted.
    pub(crate) buffer_bytes: usize,
    /// Random, and echoed by the servers, so that a recorded answer to another reader is not accepted.
    pub(crate) session: SessionId,
    principal: Principal,
    pub(super) channel: Channel,
    socket: Udp,
    names: Names,
    refused_sends: RefusedSends,
    /// The instance of the last datagram sent. A server of another one is as good as silent.
    instance: Instance,
    /// The extensions that each server has announced last.
    offered: [Extras; SERVERS_MAX],
    reads_long_data: bool,
    pub(crate) superseded: Superseded,
    /// The instance of the latest reply, if that was ignored because the instance is superseded.
    pub(crate) ignored: Option<Instance>,
}

/// The memory of a client that reads all that has arrived at once.
#[derive(Debug)]
pub(crate) struct Buffers {
    inbox: Inbox,
    /// The messages of a decrypted datagram.
    plain: Box<[u8]>,
}

/// What a datagram holds.
pub(crate) enum Heard<'a> {
    /// It is not authentic, not for this client, or unreadable.
    Nothing,
    /// A CHALLENGE, which has been answered.
    Challenge,
    OtherVersion(u8),
    /// Messages, and the instance that the server names.
    Messages(Instance, ToClientMessages<'a>),
}

impl Link {
    /// Opens a socket that reaches `server`, and the other servers of the cluster.
    pub(crate) fn open<E: From<io::Error> + From<NameError>>(
        connector: &Connector,
        server: SocketAddr,
    ) -> Result<Self, E> {
        let cluster = connector.cluster.clone();
        let mut names = connector.names();
        let (socket, buffer_bytes) = Udp::bind(names.bind_address(&cluster, server), BUFFER)?;
        let principal = principal_id(&cluster.name)?;
        let session = SessionId { nonce: seed(), ..SessionId::default() };
        let channel = Channel::new(principal, cluster.key);
        let instance = Instance::NONE;
        let offered = Default::default();
        let refused_sends = RefusedSends::new(connector.warnings.clone());
        Ok(Self {
            cluster,
            channel,
            buffer_bytes,
            session,
            principal,
            socket,
            names,
            refused_sends,
            instance,
            offered,
            reads_long_data: connector.reads_long_data,
            superseded: connector.superseded.clone(),
            ignored: None,
        })
    }

    /// From now on, only [`Self::receive_all`] may receive.
    pub(crate) fn buffers(&self) -> Buffers {
        Buffers { inbox: Inbox::new(&self.socket, PAYLOAD_MAX), plain: vec![0; PAYLOAD_MAX].into() }
    }

    /// The memory for [`Self::send_relays`].
    pub(crate) fn gather(&self) -> Gather {
        Gather::new(&self.socket, PAYLOAD_MIN)
    }

    /// Sends what an outbox has. An error is a loss like any other.
    pub(crate) fn send_relays(&mut self, out: &mut Gather, outbox: &mut Outbox, now: LocalTime) {
        let envelope = self.envelope(Instance::NONE);
        while outbox.next_server().is_some() || !out.is_empty() {
            while out.has_room()
                && let Some(server) = outbox.next_server()
            {
                let to = self.names.route(&mut self.cluster, server, now);
                let offered = self.offered[server.index()];
                let path = Path { server, offered, envelope, payload_max: self.cluster.payload_max };
                out.push(to, outbox.is_bulk(now), |buffer| outbox.fill(now, &path, &mut self.channel, buffer));
            }
            if let Some(to) = out.destination() {
                let sent = out.send_or_drop(&self.socket);
                self.refused_sends.note(&self.names, &self.cluster, to, &sent);
            }
        }
    }

    /// Whether a server has said that nothing may go in clear.
    pub(crate) const fn is_encrypted(&self) -> bool {
        self.channel.encrypts()
    }

    /// Sends an OPEN, which names no participant, and costs a server no memory. A HISTORY comes with the reply.
    pub(crate) fn greet(&mut self, server: ServerId) {
        let name = self.cluster.name.clone();
        let session = self.session;
        let open = Open { nonce: session.nonce, name: &name };
        drop(self.send(server, self.instance, 0, |body| Landmark::NONE.put_for(body, session).and(open.put(body))));
    }

    const fn envelope(&self, instance: Instance) -> ClientEnvelope {
        ClientEnvelope { instance, principal: self.principal, session: self.session }
    }

    /// Sends one datagram. `reply_max` limits the size of the replies; 0 leaves it to the server.
    pub(crate) fn send(
        &mut self,
        server: ServerId,
        instance: Instance,
        reply_max: u16,
        write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) -> io::Result<()> {
        self.instance = instance;
        let to = self.names.route(&mut self.cluster, server, clock::monotonic());
        self.send_to(to, instance, reply_max, write)
    }

    /// Like [`Self::send`], for messages that ask for transactions. It announces that those may be long.
    pub(crate) fn send_reads(
        &mut self,
        server: ServerId,
        instance: Instance,
        reply_max: u16,
        write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) -> io::Result<()> {
        let Self { session, reads_long_data, .. } = *self;
        self.send(server, instance, reply_max, |body| {
            if reads_long_data {
                let mut in_force = session;
                reads_long::put(body, &mut in_force)?;
                put_session(body, &mut in_force, session)?;
            }
            write(body)
        })
    }

    /// Seals and sends one datagram. A failure that a retry or another server may overcome is a loss, and no error.
    fn send_to(
        &mut self,
        to: SocketAddr,
        instance: Instance,
        reply_max: u16,
        write: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) -> io::Result<()> {
        let mut datagram = [0; PAYLOAD_MIN];
        let envelope = self.envelope(instance);
        // These few short datagrams would gain nothing from the cheaper cipher.
        let len = self.channel.seal_short(&mut datagram, Extras::default(), &envelope, reply_max, |body, _| {
            let fits = write(body);
            debug_assert!(fits.is_ok(), "a batch of queries fits every datagram");
        });
        let sent = self.socket.send_to(&datagram[..len], to).map(drop);
        self.refused_sends.note(&self.names, &self.cluster, to, &sent);
        match sent {
            Ok(()) => Ok(()),
            // Another server may be reachable, and the refusal may end.
            Err(error) if RefusedSend::of(&error, to).is_some() => Ok(()),
            // A name may have no address, or a better one than this.
            Err(_) if to.port() == 0 || self.names.is_following() => Ok(()),
            // An earlier datagram hit a closed port, or the send buffer is full. Both are like a loss.
            Err(error) if is_transient(error.kind()) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The next datagram that has arrived, and its server if it is from one. Does not block.
    pub(crate) fn receive<'b>(&mut self, buffer: &'b mut [u8]) -> io::Result<Option<(Option<ServerId>, &'b [u8])>> {
        match self.socket.recv_from(buffer) {
            Ok((len, from)) => Ok(Some((self.names.server_at(&mut self.cluster, from), &buffer[..len]))),
            Err(error) if is_transient(error.kind()) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Passes on what the servers have sent. Does not block.
    pub(crate) fn receive_all(
        &mut self,
        Buffers { inbox, plain }: &mut Buffers,
        mut on_heard: impl FnMut(ServerId, Heard<'_>),
    ) -> io::Result<()> {
        let mut taken = 0;
        while taken < RECEIVE_MAX {
            let (from, datagrams) = match inbox.receive(&self.socket) {
                Err(error) if is_transient(error.kind()) => break,
                got => got?,
            };
            taken += datagrams.len().max(1);
            if let Some(server) = self.names.server_at(&mut self.cluster, from) {
                for datagram in datagrams {
                    on_heard(server, self.read(server, datagram, plain));
                }
            }
        }
        Ok(())
    }

    /// Opens a datagram from the address of a server. An encrypted one is decrypted into `plain`.
    /// It also notes what the server supports, and answers a CHALLENGE by sending the PROOF.
    pub(crate) fn read<'a>(&mut self, server: ServerId, datagram: &'a [u8], plain: &'a mut [u8]) -> Heard<'a> {
        let opened = self.channel.open(datagram, plain).map(|opened| unless_too_old(opened, datagram));
        let (envelope, body) = match opened {
            Ok(Opened::Body(envelope, body)) if envelope.session == self.session => (envelope, body),
            Ok(Opened::OtherVersion(_, version)) => return Heard::OtherVersion(version),
            _ => return Heard::Nothing,
        };
        self.channel.note(Encryption::of(datagram));
        self.offered[server.index()] = Extras::of(datagram);
        if let Some(challenge) = Challenge::of(body) {
            let from = self.names.for_socket(self.cluster.servers[server.index()]);
            // If the PROOF does not leave, the next retry brings another CHALLENGE.
            drop(self.send_to(from, Instance::NONE, 0, |body| challenge.proof().put(body)));
            return Heard::Challenge;
        }
        // R-SUPERSEDED: such a server counts as silent, so the search goes on to the name's next address.
        self.ignored = self.superseded.has(envelope.instance).then_some(envelope.instance);
        if self.ignored.is_some() {
            return Heard::Nothing;
        }
        // Another cluster may have taken this address, so its replies must not end the search for the server. But a
        // reader that is still at a superseded instance must stay with whoever answers, to learn of the successor.
        let is_looking_for_any = self.instance == Instance::NONE || self.superseded.has(self.instance);
        if is_looking_for_any || self.instance == envelope.instance {
            self.names.on_reply(server);
        }
        let messages = parse_to_client(body, envelope.session);
        messages.map_or(Heard::Nothing, |messages| Heard::Messages(envelope.instance, messages))
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

const fn is_transient(kind: ErrorKind) -> bool {
    use ErrorKind::{ConnectionRefused, Interrupted, TimedOut, WouldBlock};
    matches!(kind, ConnectionRefused | Interrupted | TimedOut | WouldBlock)
}
