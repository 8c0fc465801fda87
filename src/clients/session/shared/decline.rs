//! How a decline, or the absence of a shard, travels and is stored: as a failure whose reason has a reserved prefix.
//!
//! **Why a failure.** Whoever does not know the prefix then still knows that the call has had no effect.
use ordain_types::NodeId;
use ordain_wire::data::relay::OUTCOME_MAX;

use super::outcome_error::OutcomeError;

const PREFIX: &str = "ordain.Declined: ";
/// The shard's id, a colon and a text follow.
const UNAVAILABLE_PREFIX: &str = "ordain.Unavailable: shard ";
/// Around the id of the service that has the true reason.
const ELSEWHERE: (&str, &str) =
    ("service ", " has failed this call before this shard reached it, so it has had no effect");
/// The most bytes of a decline's text. The rest is cut off.
const TEXT_MAX: usize = 1_000;

const _: () = assert!(PREFIX.len() + TEXT_MAX <= OUTCOME_MAX);

/// The reason that stands for a decline with this text.
#[must_use]
pub fn reason_of(text: &str) -> String {
    format!("{PREFIX}{}", &text[..text.floor_char_boundary(TEXT_MAX)])
}

/// The text of the decline that a reason stands for. `None` for any other failure.
#[must_use]
pub fn text_of(reason: &str) -> Option<&str> {
    reason.strip_prefix(PREFIX)
}

/// The reason of a call that was abandoned because `shard` was down. `text` says how that is known.
#[must_use]
pub fn unavailable(shard: NodeId, text: &str) -> String {
    let mut reason = format!("{UNAVAILABLE_PREFIX}{shard}: {text}");
    reason.truncate(reason.floor_char_boundary(OUTCOME_MAX));
    reason
}

/// The shard and the text in a reason that [`unavailable`] has made. `None` for any other failure.
#[must_use]
pub fn unavailable_in(reason: &str) -> Option<(NodeId, &str)> {
    let (shard, text) = reason.strip_prefix(UNAVAILABLE_PREFIX)?.split_once(": ")?;
    Some((NodeId::new(shard.parse().ok()?), text))
}

/// The reason at a shard that only knows that `service` has failed the call.
#[must_use]
pub fn failed_elsewhere(service: NodeId) -> String {
    format!("{}{service}{}", ELSEWHERE.0, ELSEWHERE.1)
}

/// The service in a reason that [`failed_elsewhere`] has made. `None` for any other failure.
#[must_use]
pub fn failed_elsewhere_in(reason: &str) -> Option<NodeId> {
    reason.strip_prefix(ELSEWHERE.0)?.strip_suffix(ELSEWHERE.1)?.parse().ok().map(NodeId::new)
}

/// The error that a caller gets for a failure with this reason.
#[must_use]
pub fn error_of(reason: &str) -> OutcomeError {
    if let Some(text) = text_of(reason) {
        OutcomeError::Declined(text.to_owned())
    } else if let Some((shard, text)) = unavailable_in(reason) {
        OutcomeError::Unavailable { shard, text: text.to_owned() }
    } else {
        OutcomeError::Failed(reason.to_owned())
    }
}

/// The reason of an ordinary failure, changed if it has a reserved prefix.
#[must_use]
pub fn escaped(reason: String) -> String {
    let is_reserved = reason.starts_with(PREFIX) || reason.starts_with(UNAVAILABLE_PREFIX);
    if is_reserved { format!("failed with {reason}") } else { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_cut_between_characters_and_no_failure_passes_for_a_decline() {
        assert_eq!(text_of(&reason_of("")), Some(""));
        assert_eq!(text_of(&reason_of(&"€".repeat(400))), Some("€".repeat(333).as_str()));
        assert_eq!(text_of(&escaped(reason_of("sold out"))), None);
        assert_eq!(escaped("declined".to_owned()), "declined");
    }

    #[test]
    fn an_unavailable_shard_is_read_back_and_no_failure_passes_for_one() {
        let shard = NodeId::new(u32::MAX);
        assert_eq!(unavailable_in(&unavailable(shard, "down: for 5 s")), Some((shard, "down: for 5 s")));
        assert!(unavailable(shard, &"€".repeat(400)).len() <= OUTCOME_MAX);
        assert!(matches!(error_of(&unavailable(shard, "")), OutcomeError::Unavailable { .. }));
        assert!(matches!(error_of(&escaped(unavailable(shard, "down"))), OutcomeError::Failed(_)));
    }
}
