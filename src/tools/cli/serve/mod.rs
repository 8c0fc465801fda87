//! `ordain serve`: one server in the foreground.
//!
//! **Files**: `log` writes the log on its own thread, and `log_rotation` reopens a rotated file.

pub mod log;
mod log_rotation;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::prctl;
use nix::sys::signal::Signal;
use ordain_engine::huge_pages;
use ordain_engine::uring::UringError;
use ordain_os::clock;
use ordain_os::net::SocketError;
use ordain_server::config::Config;
use ordain_server::config::error::{ConfigFault, Faults};
use ordain_server::config::schema::Profile;
use ordain_server::config::value::{Field as _, Kind};
use ordain_server::startup::{Assembly, StartError, permissions, retry, start_unless};
use ordain_server::supervisor::{End, sighup, supervise};
use ordain_stats::file::FileError;
use signal_hook::consts::{SIGINT, SIGTERM};

use self::log::Lines;
use self::log_rotation::Stderr;
use crate::error::{Error, Status};
use crate::flags::OneServer;
use crate::flags::config::warn_if_open;
use crate::out::{self, journald};
use crate::signals;
use crate::status::keys::of_peers;

const EXAMPLES: &str = "Examples:
  ordain serve --config d/ordain.toml --id 1
  ordain serve --config d/ordain.toml --id 1 --set engine.waiting=park

With ORDAIN_HOLD=true in the environment, the command does not start a server, and only waits for SIGTERM. Use this \
to keep a container alive while `ordain restore` works on its volume.

Exit status: 0 stopped gracefully; 1 another process is using the state directory, or the server failed while running; \
2 usage or configuration error; 69 a temporary failure, such as a busy port or too little free memory; 77 permission \
denied. The status is also 69 if the server stopped without answering all requests or without saving its state. A \
restart can help after status 1 or 69, but not after 2 or 77.";

/// What `ordain serve` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    server: OneServer,
    /// Stop when the parent process exits; the value is the parent's process id
    #[arg(long, value_name = "PID", hide = true)]
    end_with: Option<u32>,
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        match error {
            passing if retry::is_transient(&passing) => Self::unreachable(passing),
            StartError::Key(key) => key.into(),
            StartError::Unchosen(unchosen) => Self::usage(unchosen),
            StartError::Stats(FileError::Make { path, cause }) if cause.kind() == io::ErrorKind::PermissionDenied => {
                let cause = permissions::explain_state(cause, &path, permissions::parent(&path));
                Self::permission(format!("{}: {cause}", path.display()))
            }
            StartError::Stats(file) if file.is_denied() => Self::permission(file),
            StartError::Path(ref path) if path.is_denied() => Self::permission(error),
            StartError::Memory(memory) => memory.into(),
            StartError::Socket(SocketError::Forbidden { .. })
            | StartError::Ring(UringError::Forbidden)
            | StartError::Journal { is_denied: true, .. } => Self::permission(error),
            other => Self::usage(other),
        }
    }
}

/// Sets up logging to stderr, with timestamps unless the journal adds them. Lines that cannot be written are dropped.
pub(crate) fn log() -> io::Result<Lines> {
    let under_manager = journald::is_stderr();
    let to = Lines::start(Stderr::new(), under_manager)?;
    if under_manager {
        // The usual message of a panic has no priority.
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            out::error(panic.to_string().replace('\n', " "));
            usual(panic);
        }));
    }
    let lines = tracing_subscriber::fmt().with_writer(to.clone()).with_target(false).log_internal_errors(false);
    // The default depends on which features other crates enable.
    let lines = lines.with_ansi(false);
    let installed = if under_manager { lines.without_time().try_init() } else { lines.try_init() };
    // This fails only if a logger is installed already, and then that one is used.
    drop(installed);
    Ok(to)
}

/// Has the system send SIGTERM to this process when its parent ends, whatever ended that.
///
/// **Why here.** The kernel clears this setting when a program with file capabilities is executed, so a parent cannot
/// set it for its child.
fn end_with(parent: u32) -> Result<(), Error> {
    prctl::set_pdeathsig(Signal::SIGTERM).map_err(|errno| Error::io("prctl", &errno.into()))?;
    // The parent may have exited already, and then no signal would come.
    if std::os::unix::process::parent_id() == parent {
        Ok(())
    } else {
        Err(Error::usage(format!("--end-with {parent}: that process did not start this server, or has already exited")))
    }
}

/// Runs the server until it is asked to end.
///
/// # Errors
/// What keeps it from starting; status 69 if that may pass, or if it could not answer the requests in flight.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    sighup::catch().map_err(|cause| Error::io("signal handlers", &cause))?;
    let since = clock::monotonic();
    let signals = signals::count(&[SIGINT, SIGTERM])?;
    // Relaxed: only a count of signals; pairs with the handler's add.
    let is_stopped = || signals.load(Ordering::Relaxed) > 0;
    if is_held()? {
        out::note(format_args!("ordain: {HOLD} is set, so the server will not start; waiting for SIGTERM"));
        while !is_stopped() {
            std::thread::park_timeout(std::time::Duration::from_millis(50));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let ended = serve(args, &signals, &is_stopped);
    // A service manager retries after this status, and the wait keeps it from doing so too often.
    if ended.as_ref().is_err_and(|error| error.status() == Status::Unreachable) {
        retry::before_restart(since, &is_stopped);
    }
    ended
}

/// Keeps a container alive without a server, so that commands can work on its volume. The image has no `sleep`.
const HOLD: &str = "ORDAIN_HOLD";

fn is_held() -> Result<bool, Error> {
    let Some(text) = std::env::var_os(HOLD).filter(|text| !text.is_empty()) else { return Ok(false) };
    let flag = Kind::Flag.parse(&text.to_string_lossy()).as_ref().and_then(bool::from_value);
    flag.ok_or_else(|| Error::usage(format!("{HOLD}={}: expected true or false", text.display())))
}

/// Gives status 69 to a configuration that a failing disk or a shortage kept from being read.
fn unread(error: Error) -> Error {
    let may_pass =
        |fault: &ConfigFault| matches!(fault, ConfigFault::Read { source, .. } if retry::is_shortage(source));
    if error.cause::<Faults>().is_some_and(|faults| faults.iter().any(may_pass)) {
        Error::unreachable(error)
    } else {
        error
    }
}

/// Finds out which server this is, and starts it. `None` if it was asked to stop meanwhile.
fn start(args: &Args, config: &Config, is_stopped: &dyn Fn() -> bool) -> Result<Option<Assembly>, Error> {
    // Without `--id`, the server is found by its address, so the hosts' names must resolve first.
    let named = if args.server.id.is_some() { Ok(()) } else { retry::wait_for_names(config, is_stopped) };
    let started = match named {
        Ok(()) => start_unless(config, args.server.id(config)?, is_stopped),
        Err(error) => Err(error),
    };
    match started {
        Ok(server) => Ok(Some(server)),
        Err(StartError::Stopped) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn serve(args: &Args, signals: &Arc<AtomicUsize>, is_stopped: &dyn Fn() -> bool) -> Result<ExitCode, Error> {
    let config = args.server.load().map_err(unread)?;
    warn_if_open(&config);
    if let Some(parent) = args.end_with {
        end_with(parent)?;
    }
    // The laptop profile has no memory to spare.
    if config.settings().ledger.profile == Profile::Laptop {
        huge_pages::use_separate_mappings();
    } else {
        huge_pages::use_one_heap();
    }
    let log = log().map_err(|cause| StartError::System { what: "the logging thread", cause })?;
    let mut server = match start(args, &config, is_stopped) {
        Ok(Some(server)) => server,
        Ok(None) => {
            tracing::info!("received a stop request before startup was complete");
            log.finish();
            return Ok(ExitCode::SUCCESS);
        }
        Err(error) => {
            // The log's last lines come before the error.
            log.finish();
            return Err(error);
        }
    };
    tracing::info!("this is Ordain {}", *crate::VERSION);
    let id = server.id;
    server.reload.listen(Arc::new(move |rings| of_peers(&config, id, rings)));
    huge_pages::lock();
    let end = supervise(server, signals);
    log.finish();
    match end {
        End::Drained => Ok(ExitCode::SUCCESS),
        End::Cut { left } => Err(Error::unreachable(format!(
            "server {id} stopped with {left} requests unanswered, because too few other servers responded"
        ))),
        End::Unsaved => Err(Error::unreachable(format!(
            "server {id} stopped without saving its state; see the log above for the reason"
        ))),
        End::Died => {
            Err(Error::no(format!("server {id}: a worker thread ended unexpectedly; see the log above for the reason")))
        }
    }
}
