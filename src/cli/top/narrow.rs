//! Fits text that was laid out for 80 columns to a smaller terminal.
//!
//! **Rule.** A table first loses its padding, then whole columns from the right, then the ends of its labels, and never
//! a part of a number. What is still too wide is wrapped.

use crate::out::wrap;

/// Columns of a label that are always kept.
const LABEL_MIN: usize = 12;

/// Narrows each group of lines between empty ones to `width`, as far as the rule allows.
pub(super) fn narrowed(lines: &[String], width: usize) -> Vec<String> {
    let groups = lines.chunk_by(|one, two| one.is_empty() == two.is_empty());
    groups.flat_map(|group| table(group, width)).collect()
}

fn table(lines: &[String], width: usize) -> Vec<String> {
    let mut rows: Vec<Vec<char>> = lines.iter().map(|line| line.trim_end().chars().collect()).collect();
    let widest = |rows: &[Vec<char>]| rows.iter().map(Vec::len).max().unwrap_or(0);
    let is_blank = |rows: &[Vec<char>], at: usize| rows.iter().all(|row| row.get(at).is_none_or(|cell| *cell == ' '));
    let is_gap = |rows: &[Vec<char>], at: usize| is_blank(rows, at) && is_blank(rows, at + 1);
    let mut gaps: Vec<bool> = (0..widest(&rows)).map(|at| is_gap(&rows, at)).collect();
    for at in (1..gaps.len()).rev() {
        if widest(&rows) > width && gaps[at] {
            rows.iter_mut().filter(|row| at < row.len()).for_each(|row| _ = row.remove(at));
            // The space that stays is still a gap.
            gaps.remove(at + 1);
        }
    }
    let ends: Vec<usize> = (1..gaps.len()).filter(|at| gaps[*at] && !gaps[at - 1]).collect();
    let Some(&label) = ends.first() else { return lines.to_vec() };
    let most = width + label.saturating_sub(LABEL_MIN);
    if let Some(end) = ends[1..].iter().rfind(|end| **end <= most).filter(|_| widest(&rows) > most) {
        rows.iter_mut().for_each(|row| row.truncate(*end));
    }
    // One long row is wrapped, rather than cost all others their labels.
    let mut lengths: Vec<usize> = rows.iter().map(Vec::len).collect();
    lengths.sort_unstable();
    let excess = lengths[lengths.len() - 1 - usize::from(lengths.len() > 2)].saturating_sub(width);
    if excess > 0 && label >= LABEL_MIN + excess {
        let kept = label - excess;
        for row in rows.iter_mut().filter(|row| row.len() > label) {
            if row.drain(kept..label).any(|cell| cell != ' ') {
                row[kept - 1] = '…';
            }
        }
    }
    rows.into_iter().map(String::from_iter).collect()
}

/// Wraps a text at its spaces into at most `most` lines; the last ends with `…` if there is more.
pub(super) fn wrapped(text: &str, width: usize, most: usize) -> Vec<String> {
    let pieces =
        |word: &str| word.chars().collect::<Vec<_>>().chunks(width.max(1)).map(String::from_iter).collect::<Vec<_>>();
    let mut lines = wrap(text.split(' ').flat_map(pieces), width);
    if lines.len() > most {
        let rest = lines.split_off(most.saturating_sub(1)).join(" ");
        lines.push(rest.chars().take(width.saturating_sub(1)).chain(['…']).collect());
    }
    lines
}
