//! `ordain top`: a cluster, live.
//!
//! **Why a polling thread.** Polling a server that is down takes up to a second, and keys must work meanwhile.
//! **Invariants**: the terminal is restored however the command ends. Without a terminal, it prints pages of plain
//! text.
//! **Files**: `screen` is the layout, `panes` the panes' contents, and `narrow` fits them to a small terminal.
//! **Not here**: collecting the status ([`super::status`]).
use std::io::{self, IsTerminal as _};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::Duration;

use ordain_engine::affinity::give_way;
use ordain_os::clock;
use ordain_os::poll::{has_gone, readable};
use ordain_types::Span;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::{execute, terminal};
use ratatui::layout::Rect;
use ratatui::{TerminalOptions, Viewport};

use self::screen::Screen;
use crate::error::Error;
use crate::flags::span;
use crate::out;
use crate::signals::count_signals;
use crate::status::collect::{Files, ServerReports, Source};
use crate::status::plain;

mod narrow;
mod panes;
mod screen;

const EXAMPLES: &str = "Examples:
  ordain top --config d/ordain.toml
  ordain top d/state-1/server-1.stats --every 200ms
  ordain top --config d/ordain.toml --pages 10 > ten-seconds.txt

Keys: up and down, or 1 to 7, choose a server; left and right, or Tab, choose what
is shown of it; q quits. Without a terminal, each update is printed as a new page.
What the metrics mean: `ordain status --help`.";

/// Maximum number of columns, and of lines, that are drawn.
const SIZE_MAX: u16 = 1_000;
/// Minimum time between updates.
const EVERY_MIN: Span = Span::millis(50);
/// Longest delay before a key is handled or a page is drawn.
const KEY_POLL_INTERVAL: Span = Span::millis(50);

/// The library would draw nothing on a terminal that reports no size.
const SIZED_BY_US: TerminalOptions = TerminalOptions { viewport: Viewport::Fixed(Rect::ZERO) };

/// What `ordain top` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Time between updates; less than 50ms counts as 50ms
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = span)]
    every: Span,
    /// Exit after N updates
    #[arg(long, value_name = "N")]
    pages: Option<u64>,
}

/// Draws until it is stopped, its reader has gone, or as many pages as asked for are drawn.
///
/// # Errors
/// If there is nothing to show, or the terminal cannot be used.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let source = args.files.source()?;
    let name = source.name();
    let is_terminal = io::stdout().is_terminal() && io::stdin().is_terminal();
    let updates = start_polling(source, args.every.max(EVERY_MIN), args.pages.unwrap_or(u64::MAX))?;
    if is_terminal {
        live(&updates, name)?;
    } else {
        for seen in &updates {
            let seen = seen?;
            out::text(format_args!("{}\n", plain(&seen, false)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Polls the servers `pages` times on a separate thread; the first result says whether there is anything to show.
fn start_polling(mut source: Source, every: Span, pages: u64) -> Result<Receiver<Result<ServerReports, Error>>, Error> {
    // Queue only one result: older ones would be stale.
    let (to, from) = mpsc::sync_channel(1);
    let polling = move || {
        // Yield the processor to servers on this host.
        give_way();
        let mut due = clock::monotonic();
        let mut names = source.connector().map(|connector| connector.names()).unwrap_or_default();
        for page in 0..pages {
            while clock::monotonic() < due {
                std::thread::park_timeout(Duration::from_nanos(due.since(clock::monotonic()).get()));
            }
            // Missed updates are skipped.
            due = due.plus(every).max(clock::monotonic());
            let mut seen = source.collect();
            if let Some(connector) = source.connector() {
                names.on_round(&mut connector.cluster, seen.servers.iter().map(|server| server.running == Some(true)));
            }
            // Later on, a file may be missing only while its server restarts.
            let is_wrong_file = page == 0 && seen.servers.is_empty();
            let wrong = source.nobody(&seen).or_else(|| seen.unread.pop_if(|_| is_wrong_file));
            let found = wrong.map_or(Ok(seen), Err);
            let is_over = found.is_err();
            if to.send(found).is_err() || is_over {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("poll".to_owned())
        .spawn(polling)
        .map_err(|cause| Error::io("a thread", &cause))?;
    Ok(from)
}

/// Draws on the terminal and takes keys.
fn live(updates: &Receiver<Result<ServerReports, Error>>, name: String) -> Result<(), Error> {
    // Wait for the first result before taking over the terminal, so that an error prints normally.
    let Ok(first) = updates.recv() else { return Ok(()) };
    let mut screen = Screen::new(name, first?);
    let (signals, stdin) = (count_signals()?, io::stdin());
    end_without_terminal(&signals)?;
    let failed = |cause: io::Error| Error::io("the terminal", &cause);
    // If the terminal is gone, its destructor cannot restore it and panics when it tries to report that.
    let mut terminal = ManuallyDrop::new(ratatui::try_init_with_options(SIZED_BY_US).map_err(failed)?);
    let mut drawn_in = Rect::ZERO;
    // Redraw only after a change, to leave processor time to this host's servers.
    let mut is_new = true;
    let ended = (|| {
        execute!(io::stdout(), terminal::EnterAlternateScreen).map_err(failed)?;
        loop {
            let area = area();
            let is_resized = std::mem::replace(&mut drawn_in, area) != area;
            if std::mem::take(&mut is_new) || is_resized {
                let sized = if is_resized { terminal.resize(area) } else { Ok(()) };
                match sized.and_then(|()| terminal.draw(|frame| screen.draw(frame)).map(drop)) {
                    Err(_) if has_gone(stdin.as_fd()) => return Ok(()),
                    drawn => drawn.map_err(failed)?,
                }
            }
            // Relaxed: only a count of signals; pairs with the handler's add.
            if signals.load(Ordering::Relaxed) > 0 {
                return Ok(());
            }
            readable(stdin.as_fd(), clock::monotonic().plus(KEY_POLL_INTERVAL)).map_err(failed)?;
            // The key reader would block for ever on a terminal that is gone. Handle all keys that it has buffered.
            while !has_gone(stdin.as_fd()) && event::poll(Duration::ZERO).map_err(failed)? {
                if !on_event(&event::read().map_err(failed)?, &mut screen) {
                    return Ok(());
                }
                is_new = true;
            }
            if has_gone(stdin.as_fd()) {
                return Ok(());
            }
            match updates.try_recv() {
                Ok(seen) => {
                    screen.show(seen?);
                    is_new = true;
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }
        }
    })();
    if has_gone(stdin.as_fd()) {
        return Ok(());
    }
    let restored = ratatui::try_restore().map_err(failed);
    drop(ManuallyDrop::into_inner(terminal));
    ended.and(restored)
}

/// The terminal's size. A serial console reports none: then it is `COLUMNS` by `LINES`, or 80 by 24.
fn area() -> Rect {
    let (columns, rows) = terminal::window_size().map_or((0, 0), |size| (size.columns, size.rows));
    let known = |size: u16, variable: &str, usual: u16| {
        let set = || std::env::var(variable).ok()?.parse().ok().filter(|size| *size > 0);
        Some(size).filter(|size| *size > 0).or_else(set).unwrap_or(usual).min(SIZE_MAX)
    };
    Rect::new(0, 0, known(columns, "COLUMNS", 80), known(rows, "LINES", 24))
}

/// Passes a key to the screen; returns false to quit.
fn on_event(event: &Event, screen: &mut Screen) -> bool {
    let Event::Key(key) = event else { return true };
    if key.kind == KeyEventKind::Release {
        return true;
    }
    let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    !is_interrupt && screen.on_key(key.code)
}

/// Forces the process to exit a second after a signal or the loss of its terminal. The key reader never returns if the
/// terminal disappears just as it reads a key.
#[expect(clippy::disallowed_methods, reason = "the thread that should return an exit status may be the one that hangs")]
fn end_without_terminal(signals: &Arc<AtomicUsize>) -> Result<(), Error> {
    let signals = Arc::clone(signals);
    let watching = move || {
        // Relaxed: as in `live`.
        while signals.load(Ordering::Relaxed) == 0 && !has_gone(io::stdin().as_fd()) {
            std::thread::park_timeout(Duration::from_millis(200));
        }
        std::thread::park_timeout(Duration::from_secs(1));
        std::process::exit(1);
    };
    std::thread::Builder::new()
        .name("end".to_owned())
        .spawn(watching)
        .map_err(|cause| Error::io("a thread", &cause))?;
    Ok(())
}
