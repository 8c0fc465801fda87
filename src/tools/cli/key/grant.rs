//! The rights that `ordain keygen` gives with a key: it writes them into the configuration's lists.
//!
//! **Invariants**: no other principal gains or loses a right, so `all` and `inherit` stay in their lists. The rest of
//! the text is kept as it is, in UTF-8.
use std::path::Path;

use ordain_keys::LOCAL;
use ordain_server::config::acl::{self, Allowed, INHERIT};
use ordain_server::config::{Config, Origin, Row, template};
use ordain_server::rights::{Right, Rights};
use ordain_types::typed;
use ordain_wire::auth::MONITOR;

use super::reload::{self, ROLL_OUT};
use super::{file, principals};
use crate::error::Error;
use crate::out;
use crate::status::collect::Source;

#[derive(Debug, clap::Args)]
#[group(requires = "client", conflicts_with_all = ["participant", "monitor"])]
pub(crate) struct Grants {
    /// Let the client send transactions to these participants, such as 7,8,100-199, or all, or none
    #[arg(long, value_name = "IDS", value_parser = ids)]
    write: Option<String>,
    /// Let the client read the transactions of these participants
    #[arg(long, value_name = "IDS", value_parser = ids)]
    read: Option<String>,
    /// Let the client act for these participants: acknowledge their transactions, and report their results
    #[arg(long, value_name = "IDS", value_parser = ids)]
    act: Option<String>,
    /// Let the client register and remove these participants, and set their quotas
    #[arg(long, value_name = "IDS", value_parser = ids)]
    admin: Option<String>,
}

/// Converts ids as people type them to the form of the lists.
fn ids(text: &str) -> Result<String, String> {
    let one = |item: &str| {
        let ids = item.trim().to_lowercase().replace('-', "..");
        if typed::is(text, "none") || acl::range(&ids).is_ok() {
            return Ok(ids);
        }
        Err(format!(
            "`{item}`: expected `all`, `none`, or a list of ids and ascending ranges, such as 7,8,100-199. The highest \
             id is {}",
            u32::MAX
        ))
    };
    let items = typed::list(text).flat_map(|item| item.split('+'));
    let ranges = items.map(one).collect::<Result<Vec<_>, _>>()?;
    Ok(ranges.join("+"))
}

/// What in the lists of rights is probably not meant: a misspelt name, or a list that was left out beside the others.
pub(crate) fn doubts(config: &Config) -> Vec<String> {
    let known = principals::read(config);
    let rows = Right::rows(config).map(|(_, row)| row).collect::<Vec<_>>();
    // Without a list of principals, no name can be checked.
    let is_unknown =
        |name: &&str| !known.is_empty() && !known.split_whitespace().chain([LOCAL]).any(|listed| listed == *name);
    // A list that begins with `inherit` only adds rights.
    let restricts_somebody = |row: &Row| row.origin != Origin::Default && !inherits(&row.value);
    // The rows are in the order write, read, act, admin.
    let act_and_admin = &rows[Right::Act as usize..];
    // A file that restricts neither may not use these rights at all, so it is not expected to set all lists.
    let expects_all_lists = act_and_admin.iter().any(restricts_somebody);
    let mut doubts = Vec::new();
    for Row { key, value, origin, .. } in &rows {
        if expects_all_lists && *origin == Origin::Default {
            doubts.push(format!(
                "{key} is not set, so it defaults to `{value}`. Set it explicitly, either to `{value}` or to the \
                 clients that need this permission"
            ));
        }
        let unknown = acl::entries(value).filter_map(acl::name_in).filter(is_unknown);
        doubts.extend(
            unknown.map(|name| format!("{key} lists {name}, but no key was made for {name}; check the spelling")),
        );
    }
    doubts
}

fn inherits(list: &str) -> bool {
    acl::entries(list).next().is_some_and(|first| typed::is(first, INHERIT))
}

/// The text with a line for `act.allowed`, which `ordain init` leaves out.
fn with_act_list(text: &str) -> String {
    let setting = format!("allowed = \"{INHERIT}\"");
    let mut lines: Vec<_> = text.split('\n').collect();
    let Some(header) = lines.iter().position(|line| line.trim_start().starts_with("[act]")) else {
        return format!("{text}\n[act]\n{setting}\n");
    };
    lines.insert(header + 1, &setting);
    lines.join("\n")
}

/// The list of the setting `key`, with `new_entry` in place of the entries of `name`. Warns of each that is lost.
fn with_entry_replaced(
    key: &str,
    list: &str,
    name: &str,
    new_entry: Option<&str>,
    warnings: &mut Vec<String>,
) -> String {
    let is_lost = |entry: &&str| acl::name_in(entry) == Some(name) && Some(*entry) != new_entry;
    warnings.extend(acl::entries(list).filter(is_lost).map(|entry| format!("removing `{entry}` from {key}")));
    let others = acl::entries(list).filter(|entry| acl::name_in(entry) != Some(name));
    others.chain(new_entry).collect::<Vec<_>>().join(", ")
}

/// Whether any list of rights is `all`, or has an entry for `name`.
fn has_any_right(config: &Config, name: &str) -> bool {
    let includes_name = |list: &str| list == "all" || acl::entries(list).any(|entry| acl::name_in(entry) == Some(name));
    Right::rows(config).any(|(_, row)| includes_name(&row.value))
}

/// The error for a setting `key` that cannot be changed as asked.
fn refusal(path: &Path, key: &str, why: &str) -> Error {
    Error::usage(format!("{}: no key was made: {key} {why}", path.display()))
}

/// The configuration's text without and with the rights, and what the operator should know.
pub(crate) struct Edit {
    before: String,
    after: String,
    warnings: Vec<String>,
}

impl Grants {
    /// Works out the change, and writes nothing.
    pub(crate) fn plan(&self, config: &Config, name: &str) -> Result<Edit, Error> {
        let path = config.path();
        let given = [&self.write, &self.read, &self.act, &self.admin].map(Option::as_deref);
        let is_any_given = given.iter().any(Option::is_some);
        let before = Config::text(path)?;
        let mut edit = Edit { after: before.clone(), before, warnings: Vec::new() };
        let mut open_lists = Vec::new();
        // `config` includes overrides, and only what the file itself says can be edited.
        let in_file = Config::parse(path, &edit.before, &[])?;
        for (((right, row), (_, in_force)), ids) in Right::rows(&in_file).zip(Right::rows(config)).zip(given) {
            let key = row.key;
            let list = row.value.as_str();
            if ids.is_some() && matches!(in_force.origin, Origin::Set | Origin::Variable(_)) {
                let origin = &in_force.origin;
                let why =
                    format!("is set by {origin}, which overrides the file; grant the right in that override instead");
                return Err(refusal(path, key, &why));
            }
            if list == "all" && is_any_given && config.is_reachable() {
                let why = "is `all`, which gives every key this right for every participant, so the key cannot be \
                           limited. Set the lists of rights as \"Secure an open cluster\" in the manual describes, or \
                           create the key without --write, --read, --act and --admin";
                return Err(refusal(path, key, why));
            }
            if list == "all" {
                open_lists.push(format!("{key} is `all`"));
            } else if inherits(list) {
                let parent = if right == Right::Act { "read.allowed" } else { "act.allowed" };
                open_lists.push(format!("{key} is `{INHERIT}` (it gives rights to the clients in {parent})"));
            }
            edit.set_right(path, right, &row, name, ids)?;
        }
        if is_any_given && !open_lists.is_empty() {
            edit.warnings
                .push(format!("{name} may have more rights than you gave it, because {}", open_lists.join(", and ")));
        }
        if !name.starts_with(MONITOR) && !has_any_right(&Config::parse(path, &edit.after, &[])?, name) {
            edit.warnings.push(format!(
                "{name} has no rights; to grant some, create its key with --write, --read, --act or --admin"
            ));
        }
        Ok(edit)
    }
}

impl Edit {
    /// Writes the configuration, and reloads the servers of this host.
    pub(crate) fn apply(&self, config: &Config) -> Result<(), Error> {
        let path = config.path();
        for text in &self.warnings {
            out::note(format_args!("ordain: warning: {}: {text}", path.display()));
        }
        if self.before == self.after {
            return Ok(());
        }
        let is_unchanged = |path: &Path| Ok(Config::text(path).is_ok_and(|text| text == self.before));
        file::replace(path, is_unchanged, &self.after)
            .map_err(|cause| Error::io(format!("no key was made: {}", path.display()), &cause))?;
        let reload = || {
            let running = reload::of_this_host(config, &Source::quietly(path, &[])?.collect().servers);
            // It is no error if no server runs on this host.
            let force = false;
            reload::all(&running.unwrap_or_default(), &config.keyring()?, force)
        };
        if let Err(error) = reload() {
            out::note(format_args!("ordain: warning: {error}"));
        }
        out::note(format_args!("{}: updated the access lists. {ROLL_OUT}", path.display()));
        Ok(())
    }

    /// Gives `name` one right over `ids`, in the text `after`. `row` is that right's list as the file has it.
    /// `ids` is `None` if the flag was not given, and nothing changes then. The word `none` takes the right away.
    fn set_right(&mut self, path: &Path, right: Right, row: &Row, name: &str, ids: Option<&str>) -> Result<(), Error> {
        let key = row.key;
        let list = row.value.as_str();
        let new_entry = ids.filter(|ids| *ids != "none").map(|ids| format!("{name}={ids}"));
        // An inherited `act` allows only acknowledging. To give outcomes too, the principal needs an entry of its own.
        let grants_act = right == Right::Act && new_entry.is_some();
        if list == "all" || (list == INHERIT && !grants_act) {
            // Changing such a list would take rights from others, so it must already cover what is wanted.
            let rights = Rights::new(Config::parse(path, &self.after, &[])?.settings());
            let wanted = new_entry.and_then(|new_entry| Allowed::parse(&new_entry));
            let is_covered = wanted.is_some_and(|wanted| rights.to(right).covers(&wanted));
            if ids.is_none() || is_covered {
                return Ok(());
            }
            return Err(refusal(
                path,
                key,
                &format!(
                    "is `{list}`, and replacing that value could take access away from other clients. Edit {key} by \
                     hand: list the other clients that need this right, or set it to `none` if there are none. Then \
                     run this command again"
                ),
            ));
        }
        if ids.is_none() {
            return Ok(());
        }
        // The principal's entry is replaced, which needs a line for the list in the file.
        if grants_act && row.origin == Origin::Default {
            self.after = with_act_list(&self.after);
        }
        let list = with_entry_replaced(key, list, name, new_entry.as_deref(), &mut self.warnings);
        self.after =
            template::with_value(&self.after, key, if list.is_empty() { "none" } else { &list }).ok_or_else(|| {
                let section = key.trim_end_matches(".allowed");
                refusal(path, key, &format!("is not in the file's [{section}] section; set `allowed` there, and retry"))
            })?;
        Ok(())
    }
}
