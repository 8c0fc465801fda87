//! [`RetryId`]: a transaction's id and its retry token as one value.
//!
//! **Format.** `i1-ID-TOKEN-CHECKSUM`, with the id in 32 hexadecimal digits, and a checksum like a bookmark's. Without
//! that, a damaged text could name another transaction, or make the servers report a rollback.
use std::error::Error;
use std::fmt;
use std::str::FromStr;

use ordain_session::retry_token::RetryToken;
use ordain_types::{TxId, hex, typed};

use crate::random::seed;
use crate::subscription::checksum;

/// A transaction's id that is safe to retry with: from any client, after a restart, and however late.
///
/// Get one from [`Client::new_id`](crate::Client::new_id) shortly before the first attempt, and store its text with the
/// transaction. Every attempt with it gets the same place, or an error once the servers can no longer tell. It consists
/// of a random [`TxId`], which is what participants see, and a [`RetryToken`].
///
/// ```
/// use ordain::{Client, Cluster, NodeId, Options, RetryId};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local = ordain::LocalCluster::start(1)?;
/// # let connect = || Client::connect(Cluster::new(local.addresses(), &local.identity("bank").unwrap()), Options::default());
/// let mut client = connect()?;
/// let id = client.new_id()?;
/// let stored = id.to_string();
/// let place = client.send(id, &[NodeId::new(7)], b"hello")?;
///
/// let mut restarted = connect()?;
/// assert_eq!(restarted.send(stored.parse::<RetryId>()?, &[NodeId::new(7)], b"hello")?, place);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryId {
    tx: TxId,
    token: RetryToken,
}

impl RetryId {
    /// The length that no id's text exceeds, also in later releases.
    pub const LEN_MAX: usize = 127;
    /// What every id's text begins with.
    #[doc(hidden)]
    pub const PREFIX: &str = "i1-";

    /// Joins an id that you have derived yourself with a token from before its first attempt.
    #[must_use]
    pub const fn new(tx: TxId, token: RetryToken) -> Self {
        Self { tx, token }
    }

    /// A new random id, with a token that was issued before this call.
    #[doc(hidden)]
    #[must_use]
    pub fn random(token: RetryToken) -> Self {
        Self::new(TxId::new((u128::from(seed()) << 64 | u128::from(seed())).to_le_bytes()), token)
    }

    /// The id that participants and readers see. On its own, it does not make a late retry safe.
    #[must_use]
    pub const fn tx(self) -> TxId {
        self.tx
    }

    /// The token, for the methods that take one, such as [`Client::try_send_with`](crate::Client::try_send_with).
    #[must_use]
    pub const fn token(self) -> RetryToken {
        self.token
    }
}

impl fmt::Display for RetryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = format!("{}{}-{}", Self::PREFIX, self.tx, self.token);
        write!(f, "{body}-{}", checksum(&body))
    }
}

/// Ignores white space around the text, as a file or a padded column adds it.
impl FromStr for RetryId {
    type Err = RetryIdError;

    fn from_str(text: &str) -> Result<Self, RetryIdError> {
        let intact = typed::value(text).rsplit_once('-').filter(|(body, sum)| checksum(body) == *sum);
        let fields = intact.and_then(|(body, _)| body.strip_prefix(Self::PREFIX)?.split_once('-'));
        let (tx, token) = fields.ok_or(RetryIdError)?;
        let tx = hex::array(tx).ok_or(RetryIdError)?;
        Ok(Self::new(TxId::new(tx), token.parse().map_err(|_| RetryIdError)?))
    }
}

/// The text is not a valid [`RetryId`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RetryIdError;

impl fmt::Display for RetryIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this is not an id from `new_id`, or it was truncated or changed. Store ids exactly as you receive them, and \
             allow for {} characters",
            RetryId::LEN_MAX
        )
    }
}

impl Error for RetryIdError {}

ordain_types::debug_as_text!(RetryIdError);

/// What `send` and `call` take as a transaction's id: a [`RetryId`], or a bare [`TxId`].
pub trait SendId: Copy + Send {
    /// The id, and its token if it has one.
    #[doc(hidden)]
    fn split(self) -> (TxId, Option<RetryToken>);
}

impl SendId for RetryId {
    fn split(self) -> (TxId, Option<RetryToken>) {
        (self.tx, Some(self.token))
    }
}

impl SendId for TxId {
    fn split(self) -> (TxId, Option<RetryToken>) {
        (self, None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Programs store this text, so every later release must read it.
    const STORED: &str =
        "i1-000102030405060708090a0b0c0d0e0f-79a438a57ffd58d2-1500-000000000005dc18f793d016f7d40f-b3daeb18";

    #[test]
    fn a_stored_id_is_read_back_and_any_damage_is_noticed() {
        let id: RetryId = STORED.parse().unwrap();
        assert_eq!((id.tx().bytes()[15], id.token().order().get(), id.to_string()), (15, 1_500, STORED.to_owned()));
        assert_eq!(format!(" {STORED:127}\r\n").parse(), Ok(id));
        for at in 0..STORED.len() {
            for damaged in [STORED[..at].to_owned(), format!("{}{}", &STORED[..at], &STORED[at + 1..])] {
                assert_eq!(damaged.parse::<RetryId>(), Err(RetryIdError), "{damaged}");
            }
        }
        assert_ne!(RetryId::random(id.token()).tx(), RetryId::random(id.token()).tx());
    }
}
