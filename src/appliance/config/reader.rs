//! Turns the text of a configuration file, and the overrides, into checked values.
//!
//! **Invariant**: only a syntax error ends the reading, so that all other errors are reported at once.
//! **Not here**: settings that are valid alone, but not together (`constraints`).
use std::path::Path;

use ordain_types::typed;
use toml::de::{DeTable, DeValue};

use crate::defaults::Defaults;
use crate::error::{ConfigFault, Faults, ValueSource};
use crate::schema::{SETTINGS, Setting, Settings, documented, find, nearest};
use crate::server_list::{ServerKey, ServerRows};
use crate::value::{Value, Wrong, literal};
use crate::{Config, Origin, constraints, environment};

/// One value as the user wrote it, not yet parsed.
struct Written {
    key: String,
    text: String,
    place: ValueSource,
}

struct Reader<'t> {
    path: &'t Path,
    text: &'t str,
    /// The offset of each line feed in `text`.
    line_ends: Vec<usize>,
    faults: Faults,
    written: Vec<Written>,
    servers: ServerRows,
}

pub(crate) fn read(path: &Path, text: &str, overrides: &[String]) -> Result<Config, Faults> {
    let mut reader = Reader::new(path, text);
    reader.file()?;
    for text in overrides {
        reader.set(text);
    }
    let values = reader.values();
    let Reader { mut faults, servers, .. } = reader;
    let servers = servers.check(path, &mut faults);
    let settings = Settings::from_values(values.iter().map(|(value, _)| value));
    let config = Config { path: path.to_owned(), settings, servers, values, overrides: overrides.to_vec() };
    // An invalid value has left its default in force, which could clash with the others for no fault of the user.
    if faults.is_empty() {
        constraints::check(&config, &mut faults);
    }
    if faults.is_empty() { Ok(config) } else { Err(faults) }
}

pub(crate) fn read_overrides(overrides: &[String]) -> Result<Settings, Faults> {
    let mut reader = Reader::new(Path::new(""), "");
    for text in overrides {
        reader.set(text);
    }
    let settings = Settings::from_values(reader.values().iter().map(|(value, _)| value));
    if reader.faults.is_empty() { Ok(settings) } else { Err(reader.faults) }
}

impl<'t> Reader<'t> {
    fn new(path: &'t Path, text: &'t str) -> Self {
        let line_ends = text.match_indices('\n').map(|(offset, _)| offset).collect();
        Self { path, text, line_ends, faults: Faults::default(), written: Vec::new(), servers: ServerRows::default() }
    }

    fn syntax_fault(&self, error: &toml::de::Error) -> ConfigFault {
        let message = error.message().replace('\n', " ");
        match error.span() {
            Some(span) => ConfigFault::Syntax {
                place: self.source_at(span.start),
                message: odd_character(self.text, span.start).unwrap_or(message),
            },
            None => ConfigFault::Syntax { place: ValueSource::File(self.path.to_owned()), message },
        }
    }

    /// Takes the file apart into written values and server entries.
    fn file(&mut self) -> Result<(), Faults> {
        let table = DeTable::parse(self.text).map_err(|error| self.syntax_fault(&error))?;
        // Errors are reported in the order of the file.
        let mut entries: Vec<_> = table.get_ref().iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let name = key.get_ref().as_ref();
            let offset = key.span().start;
            match value.get_ref() {
                _ if name == "server" => self.server_list(offset, value.get_ref()),
                DeValue::Table(section) => self.section(name, offset, section),
                value => self.value(name, offset, value),
            }
        }
        Ok(())
    }

    fn section(&mut self, name: &str, offset: usize, section: &DeTable<'_>) {
        let sections = || SETTINGS.iter().map(|setting| setting.section).filter(|section| !section.is_empty());
        if !sections().any(|section| section == name) {
            let place = self.source_at(offset);
            let offered = documented().map(|setting| setting.section).filter(|section| !section.is_empty());
            self.faults.push_with(|| {
                let nearest = nearest(name, offered.chain(["server"])).map(str::to_owned);
                ConfigFault::UnknownKey { place, key: name.to_owned(), nearest }
            });
            return;
        }
        let mut entries: Vec<_> = section.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, value) in entries {
            let offset = key.span().start;
            let key = format!("{name}.{}", key.get_ref());
            match value.get_ref() {
                DeValue::Table(inner) if sections().any(|section| section == key) => self.section(&key, offset, inner),
                value => self.value(&key, offset, value),
            }
        }
    }

    fn value(&mut self, key: &str, offset: usize, value: &DeValue<'_>) {
        let place = self.source_at(offset);
        match (scalar(value), find(key)) {
            (Some(text), _) => self.written.push(Written { key: key.to_owned(), text, place }),
            (None, None) => self.faults.push_with(|| unknown(key, place)),
            (None, Some((_, setting))) => {
                let expected = setting.kind.allowed();
                self.faults.push(ConfigFault::Shape { place, key: key.to_owned(), found: value.type_str(), expected });
            }
        }
    }

    /// Reads the `[[server]]` entries. `offset` locates them in the file, for an error.
    fn server_list(&mut self, offset: usize, value: &DeValue<'_>) {
        let misshapen = |place, value: &DeValue<'_>| {
            let expected = "each server as a separate [[server]] entry, with double brackets".to_owned();
            ConfigFault::Shape { place, key: "server".to_owned(), found: value.type_str(), expected }
        };
        let DeValue::Array(list) = value else {
            self.faults.push(misshapen(self.source_at(offset), value));
            return;
        };
        for entry in list.iter() {
            let place = self.source_at(entry.span().start);
            let DeValue::Table(table) = entry.get_ref() else {
                self.faults.push(misshapen(place, entry.get_ref()));
                continue;
            };
            let keys = table.iter().map(|(key, value)| ServerKey {
                name: key.get_ref().to_string(),
                text: scalar(value.get_ref()).ok_or(value.get_ref().type_str()),
                place: self.source_at(key.span().start),
            });
            self.servers.add(place, keys.collect(), &mut self.faults);
        }
    }

    /// Parses one `--set section.key=value`, or an environment variable with its value.
    fn set(&mut self, text: &str) {
        let Some((key, value)) = text.split_once('=') else {
            self.faults.push(ConfigFault::Override(text.to_owned()));
            return;
        };
        let key = key.trim();
        let value = typed::value(value).to_owned();
        let (key, place) = if key.starts_with(environment::PREFIX) {
            match environment::key(key) {
                Ok(setting) => (setting, ValueSource::Variable(key.to_owned())),
                Err(fault) => {
                    self.faults.push(*fault);
                    return;
                }
            }
        } else {
            (key.to_lowercase(), ValueSource::Set)
        };
        if let Some(why) = environment::leftover(&value, &place) {
            let allowed = "only the value, with or without quotes".to_owned();
            let mend = "remove any comment or stray quote".to_owned();
            let why = Wrong::Form(why.to_owned());
            self.faults.push(ConfigFault::Value { place, key, value: literal(&value), why, allowed, mend });
            return;
        }
        match key.strip_prefix("server.") {
            Some(rest) => self.servers.set(rest, &value, place, &mut self.faults),
            None => self.written.push(Written { key, text: value, place }),
        }
    }

    /// The value in force for each row of the table. An invalid value is recorded as an error and the default stays.
    fn values(&mut self) -> Vec<(Value, Origin)> {
        let mut found: Vec<Option<(Value, Origin)>> = vec![None; SETTINGS.len()];
        let defaults = Defaults::selected_by(|key| {
            self.written.iter().rfind(|written| written.key == key).map(|written| written.text.as_str())
        });
        for Written { key, text, place } in std::mem::take(&mut self.written) {
            if RETIRED.contains(&key.as_str()) {
                continue;
            }
            let Some((index, setting)) = find(&key) else {
                self.faults.push_with(|| unknown(&key, place));
                continue;
            };
            let value = match setting.kind.read_like(&text, setting.default) {
                Ok(value) => value,
                Err(why) => {
                    let value = literal(&text);
                    let allowed = setting.kind.allowed();
                    let mend = format!("the default is {}", literal(defaults.of(setting)));
                    self.faults.push(ConfigFault::Value { place, key, value, why, allowed, mend });
                    continue;
                }
            };
            let origin = match place {
                ValueSource::Line(_, line) => Origin::File(line),
                ValueSource::Variable(name) => Origin::Variable(name),
                _ => Origin::Set,
            };
            found[index] = Some((value, origin));
        }
        SETTINGS
            .iter()
            .zip(found)
            .map(|(setting, found)| found.unwrap_or_else(|| default_of(setting, defaults)))
            .collect()
    }

    fn source_at(&self, offset: usize) -> ValueSource {
        ValueSource::Line(self.path.to_owned(), 1 + self.line_ends.partition_point(|end| *end < offset))
    }
}

fn default_of(setting: &Setting, defaults: Defaults) -> (Value, Origin) {
    let value = setting.kind.parse(defaults.of(setting)).expect("a test reads every default of the table");
    let origin = if defaults.is_laptop && setting.laptop.is_some() { Origin::Profile } else { Origin::Default };
    (value, origin)
}

/// Looks for a look-alike character on a line that failed to parse. Word processors and web pages insert these.
fn odd_character(text: &str, offset: usize) -> Option<String> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |newline| newline + 1);
    let line = text.get(start..)?.lines().next()?.split('#').next()?;
    let (column, c) = line.chars().enumerate().find(|(_, c)| !c.is_ascii() && !c.is_alphanumeric())?;
    let instead = match c {
        '\u{201c}'..='\u{201f}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => "a straight quote (\") instead",
        '\u{2018}'..='\u{201b}' | '\u{2032}' => "a straight quote (') instead",
        c if c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}') => "a plain space",
        _ => return None,
    };
    Some(format!("character {} of the line is U+{:04X}: write {instead}", column + 1, u32::from(c)))
}

/// Settings that stored configurations may still have. They are accepted with any value, and have no effect.
pub(crate) const RETIRED: [&str; 1] = ["wire.runs"];

fn unknown(key: &str, place: ValueSource) -> ConfigFault {
    let nearest = nearest(key, documented().map(|setting| setting.key)).map(str::to_owned);
    ConfigFault::UnknownKey { place, key: key.to_owned(), nearest }
}

/// One value as text; `None` for lists, tables and dates.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => Some(number.to_string()),
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}
