//! `ordain top`: a cluster, live.
//!
//! **Why a polling thread.** Polling a server that is down takes up to a second, and keys must work meanwhile.
//! **Invariants**: the terminal is restored however the command ends. Without a terminal, it prints pages of plain
//! text.
//! **Files**: `screen` is the layout, and `panes` the panes' contents.
//! **Not here**: collecting the status ([`super::status`]).
use std::io::{self, IsTerminal as _};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::Duration;

use ordain_engine::affinity::lower_priority;
use ordain_os::clock;
use ordain_os::poll::{has_gone, readable};
use ordain_types::{LocalTime, Span};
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

mod panes;
mod screen;

const EXAMPLES: &str = "Examples:
  ordain top --config d/ordain.toml
  ordain top d/state-1/server-1.stats --every 200ms
  ordain top --config d/ordain.toml --pages 10 > ten-seconds.txt

Select a server with the up and down arrows, or with the keys 1 to 7. Switch
panes with the left and right arrows, or with Tab. Press q to quit.
Without a terminal, each update is printed as a new page.
docs/reference/commands.md explains the metrics, under `ordain status`.";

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
            let with_details = false;
            out::text(format_args!("{}\n", plain(&seen, with_details)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Polls the servers `pages` times on a separate thread; the first result says whether there is anything to show.
fn start_polling(mut source: Source, every: Span, pages: u64) -> Result<Receiver<Result<ServerReports, Error>>, Error> {
    // Queue only one result: older ones would be stale.
    let (sender, updates) = mpsc::sync_channel(1);
    let polling = move || {
        // Yield the processor to servers on this host.
        lower_priority();
        let mut due = clock::monotonic();
        let mut names = source.connector().map(|connector| connector.names()).unwrap_or_default();
        for page in 0..pages {
            park_until(due);
            // Missed updates are skipped.
            due = due.plus(every).max(clock::monotonic());
            let seen = source.collect();
            if let Some(connector) = source.connector() {
                names.on_round(&mut connector.cluster, seen.servers.iter().map(|server| server.running == Some(true)));
            }
            let update = match source.nobody(&seen) {
                Some(error) => Err(error),
                None if page == 0 => check_first_reports(seen),
                None => Ok(seen),
            };
            let is_over = update.is_err();
            let sent = sender.send(update);
            if sent.is_err() || is_over {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("poll".to_owned())
        .spawn(polling)
        .map_err(|cause| Error::io("a thread", &cause))?;
    Ok(updates)
}

fn park_until(due: LocalTime) {
    while clock::monotonic() < due {
        std::thread::park_timeout(Duration::from_nanos(due.since(clock::monotonic()).get()));
    }
}

/// Fails if there is no report, and a file could not be read. Only at first does that mean a wrong file: later on, one
/// may be missing while its server restarts.
fn check_first_reports(mut seen: ServerReports) -> Result<ServerReports, Error> {
    if !seen.servers.is_empty() {
        return Ok(seen);
    }
    match seen.unread.pop() {
        Some(error) => Err(error),
        None => Ok(seen),
    }
}

/// Draws on the terminal and takes keys.
fn live(updates: &Receiver<Result<ServerReports, Error>>, name: String) -> Result<(), Error> {
    // Wait for the first result before taking over the terminal, so that an error prints normally.
    let Ok(first) = updates.recv() else { return Ok(()) };
    let mut screen = Screen::new(name, first?);
    let signals = count_signals()?;
    let stdin = io::stdin();
    end_without_terminal(&signals)?;
    // If the terminal is gone, its destructor cannot restore it and panics when it tries to report that.
    let mut terminal = ManuallyDrop::new(ratatui::try_init_with_options(SIZED_BY_US).map_err(terminal_error)?);
    let ended = draw_until_end(&mut terminal, &mut screen, updates, &signals);
    if has_gone(stdin.as_fd()) {
        return Ok(());
    }
    let restored = ratatui::try_restore().map_err(terminal_error);
    drop(ManuallyDrop::into_inner(terminal));
    ended.and(restored)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn terminal_error(cause: io::Error) -> Error {
    Error::io("the terminal", &cause)
}

/// Ends on a key, a signal, the last update, or the loss of the terminal.
fn draw_until_end(
    terminal: &mut ratatui::DefaultTerminal,
    screen: &mut Screen,
    updates: &Receiver<Result<ServerReports, Error>>,
    signals: &AtomicUsize,
) -> Result<(), Error> {
    let stdin = io::stdin();
    let mut drawn_in = Rect::ZERO;
    // Redraw only after a change, to leave processor time to this host's servers.
    let mut needs_redraw = true;
    execute!(io::stdout(), terminal::EnterAlternateScreen).map_err(terminal_error)?;
    loop {
        let area = area();
        let is_resized = area != drawn_in;
        if needs_redraw || is_resized {
            needs_redraw = false;
            drawn_in = area;
            let sized = if is_resized { terminal.resize(area) } else { Ok(()) };
            match sized.and_then(|()| terminal.draw(|frame| screen.draw(frame)).map(drop)) {
                Err(_) if has_gone(stdin.as_fd()) => return Ok(()),
                drawn => drawn.map_err(terminal_error)?,
            }
        }
        // Relaxed: only a count of signals; pairs with the handler's add.
        if signals.load(Ordering::Relaxed) > 0 {
            return Ok(());
        }
        readable(stdin.as_fd(), clock::monotonic().plus(KEY_POLL_INTERVAL)).map_err(terminal_error)?;
        match handle_input(&stdin, screen)? {
            Input::Nothing => {}
            Input::Handled => needs_redraw = true,
            Input::End => return Ok(()),
        }
        match updates.try_recv() {
            Ok(seen) => {
                screen.show(seen?);
                needs_redraw = true;
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return Ok(()),
        }
    }
}

/// What has come from the terminal.
enum Input {
    Nothing,
    /// An event that may have changed the screen.
    Handled,
    /// The user has quit, or the terminal is gone.
    End,
}

/// Passes the keys that have been pressed to the screen.
fn handle_input(stdin: &io::Stdin, screen: &mut Screen) -> Result<Input, Error> {
    let mut input = Input::Nothing;
    // The key reader would block for ever on a terminal that is gone. Handle all keys that it has buffered.
    while !has_gone(stdin.as_fd()) && event::poll(Duration::ZERO).map_err(terminal_error)? {
        let event = event::read().map_err(terminal_error)?;
        if let Event::Key(key) = event
            && key.kind != KeyEventKind::Release
        {
            if is_quit(key) {
                return Ok(Input::End);
            }
            screen.on_key(key.code);
        }
        input = Input::Handled;
    }
    if has_gone(stdin.as_fd()) {
        return Ok(Input::End);
    }
    Ok(input)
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

fn is_quit(key: event::KeyEvent) -> bool {
    let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}

/// Forces the process to exit a second after a signal or the loss of its terminal. The key reader never returns if the
/// terminal disappears just as it reads a key.
#[expect(clippy::disallowed_methods, reason = "the thread that should return an exit status may be the one that hangs")]
fn end_without_terminal(signals: &Arc<AtomicUsize>) -> Result<(), Error> {
    let signals = Arc::clone(signals);
    let watching = move || {
        // Relaxed: as in `draw_until_end`.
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
