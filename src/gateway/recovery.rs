//! Decides what the gateway's client does after a restore, a rollback or a new order.
//!
//! A client that has seen a number which is now lost fails every request, until its program accepts the loss. The
//! gateway is not that program: its callers are, and each brings its own token, by which the servers judge it. So the
//! gateway resets its client at the first such error. Old tokens and bookmarks still get their errors.
//!
//! **Why the client is reset, and not replaced.** A reset opens no socket or session, and disturbs no request in flight.
//! So a caller that keeps repeating an old token costs the others nothing.

use ordain_client::error_codes::Code;
use ordain_types::Instance;

/// What is known when a request has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    /// The instance of the caller's token, if it gave one.
    pub(crate) token: Option<Instance>,
    /// The instance that the cluster runs.
    pub(crate) running: Instance,
    /// The instance that the operator has tied the gateway to.
    pub(crate) pinned: Option<Instance>,
    /// The gateway has already repeated this request once.
    pub(crate) was_repeated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    Report,
    ResetAndReport,
    /// The error comes from what the client remembers, and says nothing of this request.
    ResetAndRepeat,
}

/// Whether the client may go on in the instance that the cluster runs.
pub(crate) fn may_follow(running: Instance, pinned: Option<Instance>) -> bool {
    pinned.is_none_or(|pinned| pinned == running)
}

pub(crate) fn recover(failure: Failure) -> Recovery {
    let names_lost_history = matches!(failure.code, Code::BeyondCut | Code::RolledBack | Code::InstanceChanged);
    if !names_lost_history || !may_follow(failure.running, failure.pinned) {
        return Recovery::Report;
    }
    // A token of the running instance, as from another gateway, is newer than any restore. But a rollback keeps the
    // instance, so the transaction of any token may be among those that it has lost.
    let is_newer_than_loss = failure.token == Some(failure.running) && failure.code != Code::RolledBack;
    if is_newer_than_loss && !failure.was_repeated { Recovery::ResetAndRepeat } else { Recovery::ResetAndReport }
}

#[cfg(test)]
mod tests {
    use super::Recovery::{Report, ResetAndRepeat, ResetAndReport};
    use super::*;

    #[test]
    fn only_lost_history_resets_the_client_and_only_a_newer_token_is_repeated() {
        let running = Instance::new(2);
        let old = Some(Instance::new(1));
        let new = Some(running);
        for (code, token, pinned, was_repeated, recovery) in [
            (Code::Timeout, new, None, false, Report),
            (Code::WindowExceeded, old, None, false, Report),
            (Code::BeyondCut, old, None, false, ResetAndReport),
            (Code::BeyondCut, None, None, false, ResetAndReport),
            (Code::BeyondCut, new, None, false, ResetAndRepeat),
            (Code::BeyondCut, new, None, true, ResetAndReport),
            (Code::InstanceChanged, old, None, false, ResetAndReport),
            (Code::InstanceChanged, new, None, false, ResetAndRepeat),
            (Code::RolledBack, new, None, false, ResetAndReport),
            (Code::RolledBack, new, new, false, ResetAndReport),
            (Code::BeyondCut, new, old, false, Report),
            (Code::InstanceChanged, new, old, false, Report),
        ] {
            let failure = Failure { code, token, running, pinned, was_repeated };
            assert_eq!(recover(failure), recovery, "{failure:?}");
        }
    }
}
