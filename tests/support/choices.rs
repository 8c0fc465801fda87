//! Does what an operator does whose server on a real address has refused its configuration.
use std::fs;
use std::path::Path;

use ordain_server::config::Config;

pub const PRODUCTION: &str = "For a new production cluster";
pub const OPEN: &str = "For an open cluster";

/// Adds the lines that `refusal` lists under `heading` to the file, in the way that it describes.
pub fn add_lines(path: &Path, refusal: &str, heading: &str) {
    let text = fs::read_to_string(path).unwrap();
    let mut lines: Vec<_> = text.lines().collect();
    let group = refusal.lines().skip_while(|line| !line.contains(heading)).skip(1);
    let mut at = 0;
    for new in group.map_while(|line| line.strip_prefix("    ")) {
        if !new.starts_with('[') {
            lines.insert(at, new);
        } else if let Some(header) = lines.iter().position(|line| line.starts_with(new)) {
            at = header + 1;
        } else {
            lines.push(new);
            at = lines.len();
        }
    }
    fs::write(path, lines.join("\n") + "\n").unwrap();
}

/// Chooses the open value for whatever the file would have to set on a real address.
pub fn make_open(path: &Path) {
    if let Err(unchosen) = Config::load(path, &["listen=all".to_owned()]).unwrap().check_choices() {
        add_lines(path, &unchosen.to_string(), OPEN);
    }
}
