//! An error as the caller gets it: `application/problem+json` (RFC 9457), with a status that says what to do.
//!
//! **Why it never says that a transaction has no place.** The library knows only its own attempts, and another gateway
//! may have made one.

use std::fmt::Display;

use hyper::StatusCode;
use ordain_client::error_codes::{Code, Error, Fact};
use ordain_types::{Instance, Span};
use serde_json::{Value, json};

#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    /// The name that the error has in every language, or one for a fault that only HTTP can have.
    pub(crate) code: &'static str,
    pub(crate) detail: String,
    participant: Option<u32>,
    facts: Vec<(Fact, u64)>,
}

/// The status for an error of the library.
fn status_of(error: &Error) -> StatusCode {
    match error.code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        // Callers take 413 to mean that the transaction has no place.
        Code::DataTooLong if !error.may_have_place => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::Gone | Code::WindowExceeded | Code::PastTheEnd => StatusCode::GONE,
        Code::BeyondCut | Code::RolledBack | Code::InstanceChanged => StatusCode::GONE,
        Code::Declined | Code::Failed | Code::TxDiffers => StatusCode::UNPROCESSABLE_ENTITY,
        // The call was abandoned for good, so no caller or proxy must take this for a failure that passes.
        Code::Unavailable if error.participant.is_some() => StatusCode::UNPROCESSABLE_ENTITY,
        Code::Full | Code::Overloaded | Code::Backlogged => StatusCode::TOO_MANY_REQUESTS,
        _ if error.retry => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = status_of(&error);
        let code = error.code.name().to_str().expect("the names of codes are ASCII");
        Self { status, code, detail: error.text, participant: error.participant, facts: error.facts }
    }
}

impl Problem {
    /// A fault that only HTTP can have.
    pub(crate) fn of_http(status: StatusCode, code: &'static str, detail: impl Display) -> Self {
        Self { status, code, detail: detail.to_string(), participant: None, facts: Vec::new() }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn invalid(detail: impl Display) -> Self {
        Error::argument(detail).into()
    }

    /// One of the gateway's limits is reached.
    pub(crate) fn full(detail: impl Display) -> Self {
        Error::new(Code::Full, detail).into()
    }

    /// A failure that may pass.
    pub(crate) fn temporary(code: Code, detail: impl Display) -> Self {
        let mut error = Error::new(code, detail);
        error.retry = true;
        error.into()
    }

    /// The seconds after which to repeat the request; `None` if a repeat would not help.
    pub(crate) fn retry_after(&self) -> Option<u64> {
        let asked = self.facts.iter().find(|(fact, _)| *fact == Fact::RetryAfterNs);
        let seconds = asked.map_or(0, |(_, nanoseconds)| nanoseconds.div_ceil(Span::secs(1).get()));
        let is_temporary = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&self.status);
        is_temporary.then_some(seconds.max(1))
    }

    pub(crate) fn json(&self) -> Value {
        let mut members = json!({
            "title": self.status.canonical_reason(),
            "status": self.status.as_u16(),
            "code": self.code,
            "detail": self.detail,
        });
        if let Some(participant) = self.participant {
            members["participant"] = participant.into();
        }
        for &(fact, value) in &self.facts {
            match fact {
                // RFC 9457 reserves the member `instance`, and JavaScript would round the number.
                Fact::Instance => members["running_instance"] = Instance::new(value).to_string().into(),
                _ => members[fact.name()] = value.into(),
            }
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use ordain_client::{OrderError, OutcomeError, SendError, SubmitError, SubscriptionError};
    use ordain_types::{NodeId, ParticipantSeq, Refusal};

    use super::*;

    #[test]
    fn the_status_says_what_to_do() {
        let seq = ParticipantSeq::new;
        let after_timeout = |latest| SendError::StillUndecided(Box::new(latest));
        let too_long = |may_have_place| {
            let mut error = Error::from(OutcomeError::TooLong(1 << 20));
            error.may_have_place = may_have_place;
            error
        };
        let cases: [(Error, u16, &str); 22] = [
            (SendError::Submit(SubmitError::Participants { got: 0, most: 64 }).into(), 400, "invalid_argument"),
            (SendError::Forbidden.into(), 403, "forbidden"),
            (OrderError::WindowExceeded.into(), 410, "window_exceeded"),
            (OrderError::InstanceChanged(Instance::new(1)).into(), 410, "instance_changed"),
            (OutcomeError::Lost.into(), 410, "rolled_back"),
            (OutcomeError::Expired.into(), 410, "gone"),
            (SubscriptionError::PastTheEnd { position: seq(9), last: seq(2) }.into(), 410, "past_the_end"),
            (too_long(false), 413, "data_too_long"),
            (OrderError::TxDiffers.into(), 422, "tx_differs"),
            (OutcomeError::Declined("sold out".into()).into(), 422, "declined"),
            (OutcomeError::Failed("bug".into()).into(), 422, "failed"),
            (OutcomeError::Unavailable { shard: NodeId::new(7), text: "down".into() }.into(), 422, "unavailable"),
            (OutcomeError::Stalled("it waits for shard 7".into()).into(), 503, "timeout"),
            (SendError::Submit(SubmitError::Full).into(), 429, "full"),
            (OrderError::Overloaded(Span::millis(5)).into(), 429, "overloaded"),
            (after_timeout(SendError::Backlogged(NodeId::new(7))).into(), 429, "backlogged"),
            (too_long(true), 500, "data_too_long"),
            (OrderError::ParticipantsFull.into(), 500, "participants_full"),
            (OrderError::Version { server: ordain_types::ServerId::default(), version: 0 }.into(), 500, "unsupported"),
            (OrderError::Deadline(Some(Refusal::NoQuorum)).into(), 503, "timeout"),
            (OrderError::Unreachable.into(), 503, "unreachable"),
            (OrderError::SessionsFull.into(), 503, "sessions_full"),
        ];
        for (error, status, code) in cases {
            let problem = Problem::from(error);
            assert_eq!((problem.status.as_u16(), problem.code), (status, code));
            assert_eq!(problem.retry_after(), [429, 503].contains(&status).then_some(1), "{code}");
            assert_eq!(problem.json().get("may_have_place"), None);
        }
    }

    #[test]
    fn facts_are_members() {
        let changed = Problem::from(Error::from(OrderError::InstanceChanged(Instance::new(u64::MAX))));
        assert_eq!(changed.json()["running_instance"], "ffffffffffffffff");
        let backlogged = Problem::from(Error::from(SendError::Backlogged(NodeId::new(7))));
        assert_eq!(backlogged.json()["participant"], 7);
        let abandoned = OutcomeError::Unavailable { shard: NodeId::new(77), text: "down".into() };
        assert_eq!(Problem::from(Error::of_call(abandoned, None)).json()["participant"], 77);
        let overloaded = Problem::from(Error::from(OrderError::Overloaded(Span::millis(2_500))));
        assert_eq!(overloaded.retry_after(), Some(3));
    }

    #[test]
    fn the_description_lists_every_code() {
        let description: Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
        let listed =
            description["components"]["schemas"]["Problem"]["properties"]["code"]["examples"].as_array().unwrap();
        let only_in_libraries =
            [Code::Key, Code::Closed, Code::Forked, Code::Interrupted, Code::OutOfTurn, Code::Store];
        for code in Code::ALL.iter().filter(|code| !only_in_libraries.contains(code)) {
            assert!(listed.contains(&code.name().to_str().unwrap().into()), "{code:?}");
        }
    }
}
