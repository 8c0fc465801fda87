//! `ordain top`: a cluster, live.
//!
//! **Why a thread that looks.** A server that is down is waited for, up to a second; keys are answered meanwhile.
//! **Invariants**: the terminal is as it was however this ends. Where there is none, pages of plain text follow one another.
//! **Not here**: how servers are looked at ([`super::status`]), what is drawn where (`screen`), what a pane says (`panes`).
use std::io::{self, IsTerminal as _};
use std::mem::ManuallyDrop;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::Duration;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};

use super::serve::count_signals;
use super::status::look::Seen;
use super::status::{Files, Source, plain};
use super::target::span;
use super::{Error, out};
use crate::engine::clock;
use crate::engine::place::give_way;
use crate::engine::poll::{has_gone, readable};
use crate::types::Span;

mod panes;
mod screen;

use screen::Screen;

const EXAMPLES: &str = "Examples:
  ordain top --config d/ordain.toml
  ordain top d/state-1/server-1.stats --every 200ms
  ordain top --config d/ordain.toml --pages 10 > ten-seconds.txt

Keys: up and down, or 1 to 7, choose a server; left and right, or Tab, choose what
is shown of it; q ends. Where there is no terminal, a page follows the other.
What the figures mean: `ordain status --help`.";

/// Shortest time between two looks.
const EVERY_MIN: Span = Span::millis(50);
/// How long a key waits at most to be seen, and a page to be drawn.
const KEY_PATIENCE: Span = Span::millis(50);

/// What `ordain top` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Time between two looks; less than 50ms counts as 50ms
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = span)]
    every: Span,
    /// End after so many looks
    #[arg(long, value_name = "N")]
    pages: Option<u64>,
}

/// Draws until it is told to end, its reader has gone, or as many pages as asked for are drawn.
///
/// # Errors
/// If there is nothing to show, or the terminal cannot be used.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let source = args.files.source()?;
    let name = source.name();
    let is_terminal = io::stdout().is_terminal() && io::stdin().is_terminal();
    let looks = look(source, args.every.max(EVERY_MIN), args.pages.unwrap_or(u64::MAX))?;
    if is_terminal {
        live(&looks, name)?;
    } else {
        for seen in &looks {
            let seen = seen?;
            out::text(format_args!("{}\n", plain(&seen, false)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Looks again and again from a thread of its own, `pages` times; the first look says whether there is anything to see.
fn look(source: Source, every: Span, pages: u64) -> Result<Receiver<Result<Seen, Error>>, Error> {
    // One waits to be drawn: what is older than that interests nobody.
    let (to, from) = mpsc::sync_channel(1);
    let looking = move || {
        // Servers may run on this host, and have better things to do.
        give_way();
        let mut due = clock::monotonic();
        for _ in 0..pages {
            while clock::monotonic() < due {
                std::thread::park_timeout(Duration::from_nanos(due.since(clock::monotonic()).get()));
            }
            // Looks that were missed are not made up for.
            due = due.plus(every).max(clock::monotonic());
            let seen = source.look();
            let found = source.nobody(&seen).map_or(Ok(seen), Err);
            let is_over = found.is_err();
            if to.send(found).is_err() || is_over {
                return;
            }
        }
    };
    std::thread::Builder::new()
        .name("look".to_owned())
        .spawn(looking)
        .map_err(|cause| Error::io("a thread", &cause))?;
    Ok(from)
}

/// Draws on the terminal and takes keys.
fn live(looks: &Receiver<Result<Seen, Error>>, name: String) -> Result<(), Error> {
    // Before the terminal is taken: a mistake is told on an ordinary one.
    let Ok(first) = looks.recv() else { return Ok(()) };
    let mut screen = Screen::new(name, first?);
    let (signals, stdin) = (count_signals()?, io::stdin());
    end_without_terminal(&signals)?;
    let failed = |cause: io::Error| Error::io("the terminal", &cause);
    // Where the terminal has gone nothing can be put right there, and what would try panics for want of a place to say so.
    let mut terminal = ManuallyDrop::new(ratatui::try_init().map_err(failed)?);
    // Drawn when there is something new: the servers of this host have better uses for the time.
    let mut is_new = true;
    let ended = (|| {
        loop {
            if std::mem::take(&mut is_new) {
                match terminal.draw(|frame| screen.draw(frame)) {
                    Err(_) if has_gone(stdin.as_fd()) => return Ok(()),
                    drawn => drawn.map_err(failed)?,
                };
            }
            // Relaxed: a count of signals, nothing hangs on its order; its partner is the handler's add.
            if signals.load(Ordering::Relaxed) > 0 {
                return Ok(());
            }
            readable(stdin.as_fd(), clock::monotonic().plus(KEY_PATIENCE)).map_err(failed)?;
            // The reader of keys would wait for ever on a terminal that has gone. What it has read already comes all at once.
            while !has_gone(stdin.as_fd()) && event::poll(Duration::ZERO).map_err(failed)? {
                if !takes(&event::read().map_err(failed)?, &mut screen) {
                    return Ok(());
                }
                is_new = true;
            }
            if has_gone(stdin.as_fd()) {
                return Ok(());
            }
            match looks.try_recv() {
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

/// Hands on a key; false: it was the last.
fn takes(event: &Event, screen: &mut Screen) -> bool {
    let Event::Key(key) = event else { return true };
    if key.kind == KeyEventKind::Release {
        return true;
    }
    let is_interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    !is_interrupt && screen.take(key.code)
}

/// Ends the process a second after it was asked to, or its terminal has gone, whatever it does then: a terminal can go in the
/// very moment in which a key is read, and that reader does not come back.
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
