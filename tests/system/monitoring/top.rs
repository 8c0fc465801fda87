//! `ordain top` on terminals that are small, have no size, or change it.
use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use crate::support::{Cluster, wait_until};

/// `ordain top` on a terminal of its own, which reports no size at first.
struct Terminal {
    dir: tempfile::TempDir,
    script: Child,
}

impl Terminal {
    fn open(cluster: &Cluster) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = env!("CARGO_BIN_EXE_ordain");
        let config = cluster.config();
        let top =
            format!("stty cols 0 rows 0; tty >tty; exec {program} top --every 100ms --config {}", config.display());
        let mut script = Command::new("script");
        script.current_dir(&dir).args(["-qfec", &top, "/dev/null"]).env_remove("COLUMNS").env_remove("LINES");
        let script = script.stdin(Stdio::piped()).stdout(File::create(dir.path().join("shown")).unwrap()).spawn();
        Self { dir, script: script.unwrap() }
    }

    fn resize(&self, columns: usize, rows: usize) {
        let tty = fs::read_to_string(self.dir.path().join("tty")).unwrap();
        let size = ["cols", &columns.to_string(), "rows", &rows.to_string()].map(str::to_owned);
        assert!(Command::new("stty").args(["-F", tty.trim()]).args(size).status().unwrap().success());
    }

    /// The lines on the screen, from the text and the sequences that move the cursor or clear the screen.
    fn screen(&self) -> Vec<String> {
        let shown = fs::read(self.dir.path().join("shown")).unwrap();
        let mut cells = vec![[' '; 80]; 24];
        let mut row = 0;
        let mut column = 0;
        for part in String::from_utf8_lossy(&shown).split("\u{1b}[").skip(1) {
            let Some(end) = part.find(char::is_alphabetic) else { continue };
            match (&part[end..=end], part[..end].split_once(';')) {
                ("H", Some((y, x))) => [row, column] = [y, x].map(|at| at.parse::<usize>().unwrap() - 1),
                ("J", _) => cells.fill([' '; 80]),
                _ => {}
            }
            for character in part[end + 1..].chars() {
                cells[row][column] = character;
                column += 1;
            }
        }
        cells.iter().map(|line| String::from_iter(line).trim_end().to_owned()).collect()
    }

    /// Waits until the screen has the `verdict`, which begins in the first line and may be wrapped, each of `words`
    /// within one line, and nothing beyond the size.
    fn shows(&self, columns: usize, rows: usize, verdict: &str, words: &[&str]) {
        wait_until(&format!("{verdict:?} and {words:?} in {columns} by {rows}"), || {
            let screen = self.screen();
            let fits = screen.iter().all(|line| line.chars().count() <= columns) && screen[rows..].concat().is_empty();
            let has = |word: &&str| screen.iter().any(|line| line.contains(word));
            let is_first = screen.join(" ").find(verdict).is_some_and(|start| start < screen[0].len());
            fits && is_first && words.iter().all(has)
        });
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // It may have ended already.
        self.script.kill().and_then(|()| self.script.wait()).ok();
    }
}

#[ignore = "long"]
#[test]
fn top_shows_the_verdict_first_at_every_size() {
    let mut cluster = Cluster::start(3);
    let terminal = Terminal::open(&cluster);
    let healthy = "orders transactions normally: 3 of 3 servers up; any one server may be stopped";
    terminal.shows(80, 24, healthy, &["answers/s", "errors", "q: quit"]);
    for ((columns, rows), verdict, words) in [
        ((40, 12), healthy, &["orders/s p99", "3      member", "max", "q: quit"][..]),
        ((20, 1), "orders transactions…", &[]),
        ((4, 2), "ok", &[]),
        ((1, 1), "+", &[]),
    ] {
        terminal.resize(columns, rows);
        terminal.shows(columns, rows, verdict, words);
    }
    terminal.resize(40, 12);
    terminal.shows(40, 12, healthy, &["q: quit"]);
    terminal.script.stdin.as_ref().unwrap().write_all(b"l").unwrap();
    terminal.shows(40, 12, healthy, &["delay us, p50"]);
    assert!(!terminal.screen().concat().contains("loss"), "columns that do not fit are left out");
    terminal.resize(1, 1);
    cluster.kill(3);
    terminal.shows(1, 1, "!", &[]);
    terminal.resize(80, 24);
    terminal.shows(80, 24, "orders transactions, but", &["answers/s", "q: quit"]);
}
