//! The keys that servers hold, and who still uses an old one: the field `keys` of `ordain status --json`, and its lines for
//! people.
use std::collections::BTreeMap;

use serde::Serialize;

use super::super::principals;
use super::report::Report;
use super::verdict::is_live;
use crate::keys::LOCAL;
use crate::keys::keyring::KeyId;
use crate::server::config::Config;
use crate::stats::read::ReadBlock;
use crate::wire::auth::principal_id;

/// One server's cluster keys, by their public ids.
#[derive(Debug, Serialize)]
pub struct Keys {
    /// The key that it seals with.
    pub current: String,
    /// The new key that it also accepts, after `ordain key add`.
    pub next: Option<String>,
    /// The old key that it still accepts, after `ordain key switch`.
    pub old: Option<String>,
    /// The number of revocations under the current key.
    pub revocations: u64,
    /// The principals that it has heard last with an old key.
    pub old_users: Vec<OldUser>,
}

/// A principal that used a key derived from the old cluster key.
#[derive(Debug, Serialize)]
pub struct OldUser {
    /// The digest of its name.
    pub id: String,
    /// Its name, if this host knows it.
    pub name: Option<String>,
    /// The time since it last used that key.
    pub idle_ms: u64,
}

impl Keys {
    pub(super) fn of(house: &ReadBlock) -> Option<Self> {
        let id = |name| house.value(name).filter(|id| *id != 0).map(|id| KeyId(id).to_string());
        let users = house.metric("old_key_user")?.values().zip(house.metric("old_key_idle_ms")?.values());
        let user = |((_, id), (_, idle_ms))| (id != 0).then(|| OldUser { id: digits(id), name: None, idle_ms });
        Some(Self {
            current: id("key_current")?,
            next: id("key_next"),
            old: id("key_old"),
            revocations: house.value("key_revocations")?,
            old_users: users.filter_map(user).collect(),
        })
    }

    /// The keys in a few words.
    pub(super) fn words(&self) -> String {
        let second = |label, id: &Option<String>| id.as_ref().map(|id| format!(", {label} {id}")).unwrap_or_default();
        let (next, old) = (second("next", &self.next), second("old", &self.old));
        format!("{}{next}{old}, revocations {}", self.current, self.revocations)
    }
}

fn digits(principal: u64) -> String {
    format!("{principal:016x}")
}

/// Names the users of old keys, from the list that `ordain keygen` keeps and from the names that flow control has heard.
pub(super) fn name_users(servers: &mut [Report], config: &Config) {
    if servers.iter().flat_map(|server| &server.keys).all(|keys| keys.old_users.is_empty()) {
        return;
    }
    let listed = principals::read(config);
    let shares = servers.iter().flat_map(|server| &server.flow).flat_map(|flow| &flow.shares);
    let known = listed.split_whitespace().chain([LOCAL]).chain(shares.map(|share| share.principal.as_str()));
    let names: BTreeMap<String, String> =
        known.filter_map(|name| Some((digits(principal_id(name).ok()?.get()), name.to_owned()))).collect();
    for user in servers.iter_mut().flat_map(|server| &mut server.keys).flat_map(|keys| &mut keys.old_users) {
        user.name = names.get(&user.id).cloned();
    }
}

/// The keys of a server that runs. The stats file of an ended server says nothing about its next start.
pub(in crate::cli) fn held_by(server: &Report) -> Option<&Keys> {
    server.keys.as_ref().filter(|_| is_live(server))
}

/// Lists the principals that used an old key at any server in the last `within_ms`, if there are any.
pub(in crate::cli) fn old_users(servers: &[Report], within_ms: u64) -> Option<String> {
    let mut idle = BTreeMap::new();
    let users = servers.iter().filter_map(held_by).flat_map(|keys| &keys.old_users);
    for user in users.filter(|user| user.idle_ms <= within_ms) {
        let least = idle.entry(user.name.clone().unwrap_or_else(|| format!("id {}", user.id))).or_insert(u64::MAX);
        *least = user.idle_ms.min(*least);
    }
    let users: Vec<String> = idle.iter().map(|(name, ms)| format!("{name} ({} s ago)", ms / 1_000)).collect();
    (!users.is_empty()).then(|| users.join(", "))
}

/// The lines below the table of servers. There are none unless a change is under way or the servers differ.
pub(super) fn lines(servers: &[Report]) -> String {
    let held: Vec<(u64, &Keys)> = servers.iter().filter_map(|server| server.id.zip(held_by(server))).collect();
    if held.iter().all(|(_, keys)| keys.next.is_none() && keys.old.is_none() && keys.words() == held[0].1.words()) {
        return String::new();
    }
    let mut text: String = held.iter().map(|(id, keys)| format!("server {id} has key {}\n", keys.words())).collect();
    if held.iter().any(|(_, keys)| keys.old.is_some()) {
        let users = old_users(servers, u64::MAX).unwrap_or_else(|| "nobody since these servers started".to_owned());
        text += &format!("old keys were used by {users}\n");
    }
    text
}
