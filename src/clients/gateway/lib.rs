//! The HTTP gateway: one principal's sends, calls and reads, for programs in any language.
//!
//! **Invariants.** It stores nothing that a caller depends on, so any gateway of the principal can take any request,
//! and a crash only breaks connections. Nothing blocks its thread.
//! **Why one thread.** The event loop that parses HTTP also drives the library's sockets, so a request is never handed
//! to another thread. To use more cores, run more gateways.
//!
//! | file | job |
//! |---|---|
//! | `openapi.json` | describes the interface; it is served at `/openapi.json` |
//! | `limits` | every limit |
//! | `connections` | accepts connections, and closes those that are slow or idle |
//! | `routes` | takes a request through its steps |
//! | `secret`, `request`, `seal` | authenticate it, parse it, and check its token |
//! | `admission` | decides whether there is capacity for it |
//! | `sender`, `recovery` | drive the client for sends and calls, also through a restore |
//! | `feeds`, `fresh` | answer reads, and fresh reads |
//! | `reply`, `problem` | write answers and errors |
//! | `metrics` | `/metrics` |
//! | `wait` | sleeps on the library's sockets and deadlines |

mod admission;
mod connections;
mod feeds;
mod fresh;
mod limits;
mod metrics;
mod problem;
mod recovery;
mod reply;
mod request;
mod routes;
mod seal;
mod secret;
mod sender;
mod wait;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;

use nix::sys::socket::{self, Backlog};
use ordain_client::{Client, Connector, OpenError, Options};
use ordain_os::clock;
use ordain_types::{Instance, Span};
use tokio::runtime::LocalOptions;
use tokio::task::spawn_local;

use self::admission::Slots;
use self::connections::Connections;
use self::feeds::Feeds;
use self::metrics::Metrics;
use self::routes::Routes;
use self::seal::Seal;
pub use self::secret::{SecretError, Secrets};
use self::sender::Sender;

/// The port on which a gateway listens by default.
pub const PORT: u16 = 7080;

/// How often the gateway looks for signals, slow connections and idle subscriptions.
const TICK: Span = Span::millis(100);

/// What a gateway is made from.
#[derive(Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The cluster, and the principal that the gateway acts as.
    pub connector: Connector,
    /// What callers must present.
    pub secrets: Secrets,
    /// How long a request waits for the cluster.
    pub timeout: Span,
    /// The only instance of the order to accept. With `None`, the gateway follows the cluster into any other.
    pub instance: Option<Instance>,
    /// Whether to leave the servers alone until the first request, so that an unused gateway takes no session.
    pub is_lazy: bool,
}

impl Settings {
    /// The default settings.
    #[must_use]
    pub fn new(connector: Connector, secrets: Secrets) -> Self {
        Self { connector, secrets, timeout: Options::default().timeout, instance: None, is_lazy: false }
    }
}

/// A gateway that is ready to run.
#[derive(Debug)]
pub struct Gateway {
    listener: TcpListener,
    client: Client,
    settings: Settings,
}

/// Binds a port for a gateway. Connections wait in its backlog until the gateway runs.
///
/// # Errors
/// If the address is in use, or is not this host's.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    // With std's short backlog, some connections of a burst would lose a second to a retransmission.
    socket::listen(&listener, Backlog::MAXCONN)?;
    Ok(listener)
}

impl Gateway {
    /// Opens the gateway's client, without waiting for the servers.
    ///
    /// # Errors
    /// If the timeout is out of range, or no socket can be created.
    pub fn open(listener: TcpListener, mut settings: Settings) -> Result<Self, OpenError> {
        let instance = settings.instance.unwrap_or(Instance::NONE);
        // The default handler writes to standard error, which may block.
        settings.connector = settings.connector.with_instance(instance).on_warning(|text| tracing::warn!("{text}"));
        let timeout = settings.timeout;
        let options = Options { in_flight_max: limits::REQUESTS_MAX, timeout, instance, ..Options::default() };
        let client = settings.connector.client(options)?;
        Ok(Self { listener, client, settings })
    }

    /// Serves until `must_stop` returns true. Then it ends the reads that wait, and finishes the other requests.
    ///
    /// # Errors
    /// If the system refuses an event loop, or the client's socket fails.
    pub fn run(self, must_stop: impl Fn() -> bool) -> io::Result<()> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_io().enable_time().build_local(LocalOptions::default())?;
        runtime.block_on(self.serve(must_stop))
    }

    async fn serve(self, must_stop: impl Fn() -> bool) -> io::Result<()> {
        let Self { listener, client, settings } = self;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let sender = Rc::new(Sender::new(client, settings.timeout, settings.instance));
        if !settings.is_lazy {
            sender.wake();
        }
        let connections = Rc::new(Connections::new());
        let routes = Rc::new(Routes {
            secrets: settings.secrets,
            seal: Seal::of(&settings.connector.cluster().name),
            timeout: settings.timeout,
            slots: Slots::default(),
            sender: Rc::clone(&sender),
            fresh_reader: settings.connector.fresh_reader(),
            // One reader's requests may go to any number of gateways, each with a subscription of its own.
            feeds: Feeds::new(settings.connector.sharing_cursors(), settings.timeout),
            long_answers: tokio::sync::Mutex::default(),
            connections: Rc::clone(&connections),
            metrics: Metrics::default(),
        });

        let driver = spawn_local(sender.drive());
        let handler = Rc::clone(&routes);
        let answer = move |request, connection| Rc::clone(&handler).answer(request, connection);
        let acceptor = spawn_local(Rc::clone(&connections).accept(listener, answer));
        while !connections.have_drained() {
            tokio::time::sleep(wait::duration(TICK)).await;
            if driver.is_finished() {
                return driver.await?;
            }
            if must_stop() && !connections.is_draining() {
                tracing::info!("shutting down; waiting for in-flight requests to finish");
                acceptor.abort();
                connections.drain();
                routes.feeds.end_waits();
            }
            let now = clock::monotonic();
            connections.close_overdue(now);
            routes.feeds.tend(now);
        }
        routes.feeds.close_all();
        Ok(())
    }
}
