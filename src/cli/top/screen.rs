//! The layout of `ordain top`: the cluster's health, a line for each server, and a pane about the selected one.
//!
//! **Limits**: made for 80 columns and 24 lines; a larger terminal shows more of a pane, a smaller one less.
//! **Not here**: the panes' contents ([`super::panes`]), reading keys ([`super`]).
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Row, Table, Wrap};

use super::super::Status;
use super::super::status::line::{HEADINGS, WIDTHS, row};
use super::super::status::look::ServerReports;
use super::super::status::verdict::{Verdict, is_live};
use super::panes::PANES;

const HEADING: Style = Style::new().add_modifier(Modifier::BOLD);
const CHOSEN: Style = Style::new().add_modifier(Modifier::REVERSED);

/// The status being shown, and the selected server and pane.
pub(super) struct Screen {
    name: String,
    seen: ServerReports,
    server: usize,
    pane: usize,
}

impl Screen {
    /// A screen that shows the first status.
    pub(super) fn new(name: String, seen: ServerReports) -> Self {
        Self { name, seen, server: 0, pane: 0 }
    }

    /// Replaces the status with a newer one.
    pub(super) fn show(&mut self, seen: ServerReports) {
        self.seen = seen;
    }

    /// Handles a key; returns false to quit.
    pub(super) fn take(&mut self, key: KeyCode) -> bool {
        let (servers, panes) = (self.seen.servers.len().max(1), PANES.len());
        match key {
            KeyCode::Char('q') | KeyCode::Esc => return false,
            KeyCode::Down | KeyCode::Char('j') => self.server = (self.server + 1) % servers,
            KeyCode::Up | KeyCode::Char('k') => self.server = (self.server + servers - 1) % servers,
            KeyCode::Right | KeyCode::Tab | KeyCode::Char('l') => self.pane = (self.pane + 1) % panes,
            KeyCode::Left | KeyCode::BackTab | KeyCode::Char('h') => self.pane = (self.pane + panes - 1) % panes,
            KeyCode::Char(digit) => {
                let chosen = digit.to_digit(10).and_then(|digit| usize::try_from(digit).ok()?.checked_sub(1));
                self.server = chosen.filter(|at| *at < servers).unwrap_or(self.server);
            }
            _ => {}
        }
        true
    }

    /// Draws it all.
    pub(super) fn draw(&self, frame: &mut Frame<'_>) {
        let servers = u16::try_from(self.seen.servers.len()).unwrap_or(0);
        let verdict = self.verdict(frame.area().width);
        let lines = u16::try_from(verdict.len()).unwrap_or(1);
        let [first, table, line] = [lines, servers + 1, 1].map(Constraint::Length);
        let areas = Layout::vertical([first, table, line, line, Constraint::Fill(1), line]);
        let [first, table, _, tabs, pane, keys] = areas.areas(frame.area());
        frame.render_widget(Paragraph::new(verdict), first);
        self.table(frame, table);
        self.tabs(frame, tabs);
        if let (Some(server), Some((_, lines))) = (self.seen.servers.get(self.server), PANES.get(self.pane)) {
            let lines: Vec<Line<'_>> = lines(server).into_iter().map(Line::from).collect();
            frame.render_widget(Paragraph::new(lines).wrap(Wrap { trim: false }), pane);
        }
        let help = "1-7 up down: server   left right: pane   q: end";
        frame.render_widget(Paragraph::new(help).style(Style::new().add_modifier(Modifier::DIM)), keys);
    }

    /// The cluster's health, wrapped to the width; if only files were named, the number of servers.
    fn verdict(&self, width: u16) -> Vec<Line<'static>> {
        let name = Span::styled(format!("{}: ", self.name), HEADING);
        if !self.seen.is_cluster {
            return vec![Line::from(vec![name, Span::raw(format!("{} servers", self.seen.servers.len()))])];
        }
        let Verdict { status, line } = Verdict::of(&self.seen.servers);
        let color = match status {
            Status::Done => Color::Green,
            Status::No => Color::Yellow,
            _ => Color::Red,
        };
        let mut rows: Vec<String> = Vec::new();
        let mut left = usize::from(width).saturating_sub(name.content.chars().count());
        for word in line.split(' ') {
            match rows.last_mut() {
                Some(row) if row.chars().count() + 1 + word.chars().count() <= left => {
                    row.push(' ');
                    row.push_str(word);
                }
                _ => {
                    left = if rows.is_empty() { left } else { usize::from(width) };
                    rows.push(word.to_owned());
                }
            }
        }
        let mut rows = rows.into_iter().take(4).map(|row| Span::styled(row, Style::new().fg(color)));
        let first = Line::from(std::iter::once(name).chain(rows.next()).collect::<Vec<_>>());
        std::iter::once(first).chain(rows.map(Line::from)).collect()
    }

    fn table(&self, frame: &mut Frame<'_>, area: Rect) {
        let cells = |cells: &[&str]| {
            let aligned = cells.iter().enumerate().map(|(at, cell)| {
                let line = Line::from((*cell).to_owned());
                if at < 2 { line } else { line.right_aligned() }
            });
            Row::new(aligned.collect::<Vec<_>>())
        };
        let rows = self.seen.servers.iter().enumerate().map(|(at, server)| {
            let words = row(server);
            let color = if is_live(server) { Style::new() } else { Style::new().fg(Color::Red) };
            cells(&words.each_ref().map(String::as_str)).style(if at == self.server {
                color.patch(CHOSEN)
            } else {
                color
            })
        });
        // Drop columns from the right if they do not fit, rather than truncate all.
        let mut room = usize::from(area.width) + 1;
        let widths = WIDTHS.iter().map_while(|width| {
            room = room.checked_sub(width + 1)?;
            Some(Constraint::Length(u16::try_from(*width).unwrap_or(0)))
        });
        frame.render_widget(Table::new(rows, widths).header(cells(&HEADINGS).style(HEADING)), area);
    }

    fn tabs(&self, frame: &mut Frame<'_>, area: Rect) {
        let mut words = vec![Span::styled(format!("server {}  ", self.server + 1), HEADING)];
        for (at, (name, _)) in PANES.iter().enumerate() {
            words.push(Span::styled(format!(" {name} "), if at == self.pane { CHOSEN } else { Style::new() }));
        }
        frame.render_widget(Paragraph::new(Line::from(words)), area);
    }
}
