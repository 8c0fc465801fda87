//! How a decline travels and is stored: as a failure whose reason has a reserved prefix.
//!
//! **Why a failure.** Whoever does not know the prefix then still knows that the call has had no effect.
use ordain_wire::data::relay::OUTCOME_MAX;

const PREFIX: &str = "ordain.Declined: ";
/// The most bytes of a decline's text. The rest is cut off.
const TEXT_MAX: usize = 1_000;

const _: () = assert!(PREFIX.len() + TEXT_MAX <= OUTCOME_MAX);

/// The reason that stands for a decline with this text.
pub fn reason_of(text: &str) -> String {
    format!("{PREFIX}{}", &text[..text.floor_char_boundary(TEXT_MAX)])
}

/// The text of the decline that a reason stands for. `None` for any other failure.
pub fn text_of(reason: &str) -> Option<&str> {
    reason.strip_prefix(PREFIX)
}

/// The reason of a failure, changed if it would be taken for a decline.
pub fn escaped(reason: String) -> String {
    if text_of(&reason).is_some() { format!("failed with {reason}") } else { reason }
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
}
