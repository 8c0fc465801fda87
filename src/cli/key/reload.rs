//! `ordain key reload`: hands this host's key file to its servers, and waits until they use it or refuse it.
//!
//! **Why it sends no signal.** SIGHUP stops a server of an older release.
//! **Not here**: what a server does with the keys ([`crate::server::reload`]).
use std::io::{self, ErrorKind};

use crate::cli::status::report::Report;
use crate::cli::{Error, out};
use crate::keys::keyring::Keyring;
use crate::server::reload::socket::hand_over;

/// The name and process id of each server that runs on this host.
pub(super) fn of_this_host(servers: &[Report]) -> Result<Vec<(String, u32)>, Error> {
    let running = servers.iter().filter(|server| server.running == Some(true));
    let named = |server: &Report| Some((format!("server {}", server.id?), u32::try_from(server.pid?).ok()?));
    let found: Vec<_> = running.filter_map(named).collect();
    if found.is_empty() {
        return Err(Error::unreachable(
            "no server of this cluster is found on this host; run this on each server's host, or name the process with --pid",
        ));
    }
    Ok(found)
}

/// Reloads all of these servers, and fails if any has not taken the keys.
pub(super) fn all(servers: &[(String, u32)], ring: &Keyring, force: bool) -> Result<(), Error> {
    let mut failed = None;
    for (name, pid) in servers {
        let error = match hand_over(*pid, ring, force) {
            Ok(Ok(text)) => {
                out::note(format_args!("{name}: {text}"));
                continue;
            }
            Ok(Err(why)) => Error::no(format!("{name}: {why}")),
            Err(cause) => unanswered(name, &cause),
        };
        failed.replace(error).inspect(|earlier| out::note(format_args!("ordain: {earlier}")));
    }
    failed.map_or(Ok(()), Err)
}

fn unanswered(name: &str, cause: &io::Error) -> Error {
    match cause.kind() {
        ErrorKind::PermissionDenied => Error::permission(format!("{name}: {cause}")),
        ErrorKind::ConnectionRefused => Error::unreachable(format!(
            "{name} takes no reload: it is starting, has ended, or runs in another network namespace. If it runs an older \
             release, restart it instead, once `ordain status --check` succeeds"
        )),
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Error::unreachable(format!(
            "{name} has not answered in time, and may still take the keys; look at its disk, and at `ordain status`"
        )),
        _ => Error::unreachable(format!("{name}: {cause}")),
    }
}
