//! Decides whether a running server may change from one keyring to another.
//!
//! **Why ask the peers.** The two keyrings alone do not say: one step is too many if a peer has missed the last, and
//! three are right for a server that has missed them all.
//! **Limits**: a peer that does not answer counts neither way. **Not here**: how peers are asked (`cli::status`).
use ordain_keys::digest::RingDigest;
use ordain_keys::keyring::Keyring;

/// Gives each peer's id and, if it answers, its keys. It asks with these keyrings in turn.
pub(crate) type AskPeers = dyn Fn([&Keyring; 2]) -> Vec<(u8, Option<RingDigest>)> + Send + Sync;

/// Why a keyring is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unfit {
    #[error(
        "it lacks a revocation of {0}, so it is out of date or cut short; copy the newest key file here. To take the \
         revocation back, run `ordain key reload --force`"
    )]
    TakesBack(String),
    #[error(
        "it has the old cluster key that `ordain key end` has removed; copy the newest key file here. To accept that key \
         again, run `ordain key reload --force`"
    )]
    Ended,
    #[error(
        "it would cut this server off from server {0}, which is more than one step of a key change away, or has another \
         cluster's key; reload every server with the step before (`ordain key` keeps it in a file that ends in \
         .previous), then with this one"
    )]
    CutsOff(u8),
    #[error(
        "its key is another cluster's, or steps of a key change were skipped; copy this cluster's key file here, and \
         reload after each step"
    )]
    Foreign,
}

/// Warns if a peer has revocations that `ring` lacks.
pub(super) fn warn_if_behind(ring: &Keyring, ask: &AskPeers) {
    let own = RingDigest::of(ring);
    let has_more =
        |peer: RingDigest| peer.keys().any(|key| key.id == own.current.id && key.revocations > own.current.revocations);
    if let Some((id, _)) = ask([ring, ring]).into_iter().find(|(_, peer)| peer.is_some_and(has_more)) {
        tracing::error!(
            "server {id} has revocations that this one lacks, so revoked keys work here: copy its key file here, and reload"
        );
    }
}

pub(super) fn check(before: &Keyring, after: &Keyring, ask: &AskPeers) -> Result<(), Unfit> {
    if let Some(name) = before.taken_back_by(after) {
        return Err(Unfit::TakesBack(name.to_owned()));
    }
    let (now, then) = (RingDigest::of(before), RingDigest::of(after));
    if now.current.id == then.current.id && now.keys().all(|key| then.accepts(key.id)) {
        return Ok(());
    }
    // The new keys first: a peer that has switched would count a question with the old one as a use of it.
    let peers = ask([after, before]);
    let mut known = peers.iter().filter_map(|(id, keys)| Some((*id, (*keys)?)));
    let cut = known.clone().find(|(_, peer)| now.is_in_touch(peer) && !then.is_in_touch(peer));
    let is_related = now.keys().any(|key| then.accepts(key.id));
    if let Some((id, _)) = cut {
        return Err(if is_related { Unfit::CutsOff(id) } else { Unfit::Foreign });
    }
    let fits =
        now.is_in_touch(&then) || known.any(|(_, peer)| then.is_in_touch(&peer)) || (peers.is_empty() && is_related);
    if fits { Ok(()) } else { Err(Unfit::Foreign) }
}

#[cfg(test)]
mod tests {
    use ordain_wire::auth::ClusterKey;

    use super::*;

    /// The keyring before a change, after each of its steps, and that of another cluster.
    fn steps() -> [Keyring; 5] {
        let key = |byte| ClusterKey::from_bytes([byte; 32]);
        let added = Keyring::new(key(1)).add_key(key(2)).unwrap();
        let switched = added.clone().switch().unwrap();
        [Keyring::new(key(1)), added, switched.clone(), switched.end().unwrap(), Keyring::new(key(9))]
    }

    fn reload(from: usize, to: usize, peers: &'static [Option<usize>]) -> Result<(), Unfit> {
        let known = |step: &Option<usize>| step.map(|step| RingDigest::of(&steps()[step]));
        check(&steps()[from], &steps()[to], &move |_| (2..).zip(peers.iter().map(known)).collect())
    }

    #[test]
    fn no_reload_loses_a_peer() {
        assert_eq!(reload(1, 2, &[Some(1), Some(2)]), Ok(()));
        assert_eq!(reload(2, 1, &[Some(2), None]), Ok(()), "a step may be undone");
        assert_eq!(reload(0, 2, &[Some(0), Some(0)]), Err(Unfit::CutsOff(2)));
        assert_eq!(reload(1, 2, &[Some(1), Some(0)]), Err(Unfit::CutsOff(3)));
        assert_eq!(reload(2, 3, &[Some(1), Some(2)]), Err(Unfit::CutsOff(2)));
        assert_eq!(reload(0, 4, &[Some(4), Some(0)]), Err(Unfit::Foreign), "a stranger is no witness against a peer");
    }

    #[test]
    fn steps_are_skipped_only_to_join_the_peers_or_without_any() {
        assert_eq!(reload(0, 3, &[Some(3), None]), Ok(()));
        assert_eq!(reload(0, 2, &[None, None]), Err(Unfit::Foreign));
        assert_eq!(reload(1, 2, &[None, None]), Ok(()));
        assert_eq!(reload(0, 2, &[]), Ok(()));
        assert_eq!(reload(0, 4, &[]), Err(Unfit::Foreign));
    }

    #[test]
    fn no_revocation_is_lost() {
        let [_, added, switched, ..] = steps();
        let revoked = added.clone().revoke("a").unwrap();
        for stale in [added, switched] {
            assert_eq!(check(&revoked, &stale, &|_| Vec::new()), Err(Unfit::TakesBack("a".to_owned())));
        }
        assert_eq!(check(&revoked, &revoked.clone().switch().unwrap(), &|_| Vec::new()), Ok(()));
    }
}
