//! Parses requests. Whatever is unknown, repeated or out of range is an error that names its fix.

use std::str::FromStr;

use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use hyper::{HeaderMap, StatusCode};
use ordain_client::error_codes::{Code, Error};
use ordain_client::{Bookmark, FreshWait, Position, RetryId, RetryToken, WaitFor};
use ordain_types::{NodeId, PARTICIPANTS_MAX, Span, TxId, hex};
use ordain_wire::data::cursor::CursorId;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::limits::{KEY_MAX, READ_MAX, WAIT_MAX};
use crate::problem::Problem;
use crate::seal::Seal;

const KEY_HEADER: &str = "Idempotency-Key";
const TOKEN_HEADER: &str = "Ordain-Retry-Token";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Send,
    Call,
}

/// A send or a call.
#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) tx: TxId,
    pub(crate) token: Option<RetryToken>,
    /// At least one.
    pub(crate) participants: Vec<NodeId>,
    pub(crate) data: Vec<u8>,
    pub(crate) wait_for: WaitFor,
}

impl Transaction {
    pub(crate) fn parse(
        kind: Kind,
        query: &str,
        headers: &HeaderMap,
        data: Vec<u8>,
        seal: &Seal,
    ) -> Result<Self, Problem> {
        let [participants, results] = parameters(query, ["participants", "results"])?;
        let participants = participant_list(&participants.unwrap_or_default())?;
        let wait_for = match (kind, results.as_deref()) {
            (Kind::Send, None) => WaitFor::Place,
            (Kind::Send, Some(_)) => {
                return Err(Problem::invalid("/v1/send does not accept `results`; use /v1/call to get results"));
            }
            (Kind::Call, None) => WaitFor::Result,
            (Kind::Call, Some("all")) => WaitFor::AllResults,
            (Kind::Call, Some(_)) => {
                return Err(Problem::invalid(
                    "`results` can only be `all`; omit it to get the first participant's result",
                ));
            }
        };
        let (tx, token) = id_and_token(headers, seal)?;
        // A late repeat without a token can get a second place. A service recognizes it by its id, but a send may go
        // to any participant.
        if kind == Kind::Send && token.is_none() {
            return Err(Problem::invalid(format_args!(
                "a retry of this request would not be safe; get the {KEY_HEADER} from /v1/new-id before the first \
                 attempt. With a key of your own, the header {TOKEN_HEADER} is missing; get it from /v1/retry-token"
            )));
        }
        Ok(Self { tx, token, participants, data, wait_for })
    }
}

/// Checks that the body is what the caller means to send. A transaction with other data could not be cancelled.
pub(crate) fn check_framing(headers: &HeaderMap) -> Result<(), Problem> {
    if !headers.contains_key(CONTENT_LENGTH) && !headers.contains_key(TRANSFER_ENCODING) {
        return Err(Problem::invalid("the header Content-Length is missing; give the body's length, even if it is 0"));
    }
    for (name, plain) in [(CONTENT_ENCODING, "identity"), (TRANSFER_ENCODING, "chunked")] {
        if !headers.get_all(&name).iter().all(|coding| coding.as_bytes().eq_ignore_ascii_case(plain.as_bytes())) {
            return Err(Problem::invalid(format_args!(
                "the gateway does not decompress bodies; omit the header {name}, and send exactly the bytes that the \
                 participants should receive"
            )));
        }
    }
    Ok(())
}

/// The values of the parameters `names`, which are the only ones allowed.
pub(crate) fn parameters<const N: usize>(query: &str, names: [&str; N]) -> Result<[Option<String>; N], Problem> {
    let mut values = [const { None }; N];
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = percent_decode_str(name).decode_utf8_lossy();
        let Some(index) = names.iter().position(|known| *known == name) else {
            return Err(Problem::invalid(format_args!("this route has no parameter `{name}`; see /openapi.json")));
        };
        if values[index].is_some() {
            return Err(Problem::invalid(format_args!(
                "`{name}` is given twice; give it once, and separate the items of a list with commas"
            )));
        }
        values[index] = Some(percent_decode_str(value).decode_utf8_lossy().into_owned());
    }
    Ok(values)
}

fn participant_list(text: &str) -> Result<Vec<NodeId>, Problem> {
    let mut participants = Vec::new();
    for word in text.split(',') {
        // `parse` alone would take a sign.
        let id = word.parse().ok().filter(|_| !word.starts_with('+')).map(NodeId::new);
        let Some(id) = id.filter(|_| participants.len() < PARTICIPANTS_MAX) else {
            return Err(Problem::invalid(format_args!(
                "`participants` must list 1 to {PARTICIPANTS_MAX} ids from 0 to {}, as in ?participants=7,9",
                u32::MAX
            )));
        };
        if participants.contains(&id) {
            return Err(Problem::invalid(format_args!("`participants` lists {id} twice; list each id once")));
        }
        participants.push(id);
    }
    Ok(participants)
}

/// The value of a header that may be given once.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).into_iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::invalid(format_args!("the header {name} is given twice; give it once")));
    }
    let text = value.to_str().ok().filter(|text| !text.contains('\t'));
    text.map(Some).ok_or_else(|| Problem::invalid(format_args!("the header {name} may contain only printable ASCII")))
}

/// The transaction's id, and its retry token: the one in an id from `/v1/new-id`, or else the one in its own header.
fn id_and_token(headers: &HeaderMap, seal: &Seal) -> Result<(TxId, Option<RetryToken>), Problem> {
    let key = idempotency_key(headers)?;
    // An id that was damaged must not pass for a key of the program's own, which would name another transaction.
    let is_id = key.strip_prefix(RetryId::PREFIX).and_then(|rest| hex::array::<16>(rest.get(..32)?)).is_some();
    if !is_id {
        return Ok((seal.tx_id(&key), retry_token(headers, seal)?));
    }
    let id: RetryId = key.parse().map_err(|error| Problem::invalid(format_args!("{KEY_HEADER}: {error}")))?;
    if headers.contains_key(TOKEN_HEADER) {
        return Err(Problem::invalid(format_args!(
            "an id from /v1/new-id contains its retry token; omit the header {TOKEN_HEADER}"
        )));
    }
    Ok((id.tx(), Some(id.token())))
}

fn idempotency_key(headers: &HeaderMap) -> Result<String, Problem> {
    let Some(text) = header(headers, KEY_HEADER)? else {
        return Err(Problem::invalid(format_args!(
            "the header {KEY_HEADER} is missing; get one for each transaction from /v1/new-id, and send \
             the same value with every retry"
        )));
    };
    // The IETF's draft wants quotes, and most programs omit them.
    let key = if text.starts_with('"') { unquoted(text) } else { Some(text.to_owned()) };
    key.filter(|key| (1..=KEY_MAX).contains(&key.len())).ok_or_else(|| {
        Problem::invalid(format_args!(
            "the header {KEY_HEADER} must have 1 to {KEY_MAX} characters, with or without quotes"
        ))
    })
}

/// The content of a string of RFC 8941, in which a backslash escapes a quote or a backslash.
fn unquoted(text: &str) -> Option<String> {
    let mut content = String::new();
    let mut rest = text.strip_prefix('"')?.strip_suffix('"')?.chars();
    while let Some(character) = rest.next() {
        match character {
            '\\' => content.push(rest.next().filter(|escaped| matches!(escaped, '"' | '\\'))?),
            '"' => return None,
            _ => content.push(character),
        }
    }
    Some(content)
}

fn retry_token(headers: &HeaderMap, seal: &Seal) -> Result<Option<RetryToken>, Problem> {
    let Some(text) = header(headers, TOKEN_HEADER)? else { return Ok(None) };
    seal.read_token(text).map(Some).ok_or_else(|| {
        Problem::invalid(format_args!(
            "the header {TOKEN_HEADER} is not valid; send exactly the token that you got from /v1/retry-token before \
             the first attempt. If another gateway issued the token, check that both gateways' key files have the same \
             client name (the NAME in `ordain keygen --client NAME`)"
        ))
    })
}

/// A read.
#[derive(Debug)]
pub(crate) struct Read {
    /// It also names the participant.
    pub(crate) cursor: CursorId,
    /// `None` stands for the cursor's position.
    pub(crate) after: Option<Bookmark>,
    pub(crate) ack: Option<Bookmark>,
    pub(crate) limit: usize,
    pub(crate) wait: Span,
    /// The name of the standby to stay behind.
    pub(crate) behind: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadBody {
    participant: Value,
    /// Only a missing field stands for the cursor. A null is what a replica with an empty database has for a bookmark.
    #[serde(default, deserialize_with = "null_as_empty")]
    after: Option<String>,
    cursor: Option<String>,
    ack: Option<String>,
    limit: Option<Value>,
    wait_ms: Option<Value>,
    behind: Option<String>,
}

fn null_as_empty<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(field)?.unwrap_or_default()))
}

impl Read {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Problem> {
        let body: ReadBody = object(body)?;
        let participant = match integer(&body.participant) {
            Some(id) => Some(NodeId::new(id)),
            None if body.participant == "all" => None,
            None => {
                let most = u32::MAX;
                return Err(Problem::invalid(format_args!(
                    "`participant` must be a number from 0 to {most}, or \"all\""
                )));
            }
        };
        let cursor = CursorId::new(participant, &body.cursor.unwrap_or_default());
        let cursor = cursor.map_err(|error| Problem::invalid(format_args!("`cursor`: {error}")))?;
        let ack = body.ack.map(|text| bookmark("ack", &text)).transpose()?;
        // The acknowledgement says where the cursor is about to stand.
        let after = body.after.map(|text| bookmark("after", &text)).transpose()?.or(ack);
        if ack.zip(after).is_some_and(|(ack, after)| ack.position().seq > after.position().seq) {
            // The code is that of the libraries, but the status must not suggest that the cluster has lost anything.
            let detail = "the bookmark in `ack` is later than the one in `after`; set both `after` and `ack` to the \
                last bookmark that you have committed";
            return Err(Problem::from(Error::new(Code::PastTheEnd, detail)).with_status(StatusCode::BAD_REQUEST));
        }
        let limit = body.limit.as_ref().map_or(Some(READ_MAX), integer);
        let Some(limit) = limit.filter(|limit| (1..=READ_MAX).contains(limit)) else {
            return Err(Problem::invalid(format_args!("`limit` must be an integer from 1 to {READ_MAX}")));
        };
        let wait_ms_max = WAIT_MAX.get() / Span::millis(1).get();
        let wait_ms = body.wait_ms.as_ref().map_or(Some(wait_ms_max), integer);
        let Some(wait_ms) = wait_ms.filter(|wait_ms| *wait_ms <= wait_ms_max) else {
            return Err(Problem::invalid(format_args!("`wait_ms` must be an integer from 0 to {wait_ms_max}")));
        };
        Ok(Self { cursor, after, ack, limit, wait: Span::millis(wait_ms), behind: body.behind })
    }

    /// The acknowledgement that a subscription at `after` can make.
    pub(crate) fn usable_ack(&self) -> Option<Bookmark> {
        let after = self.after?;
        self.ack.filter(|ack| ack.position().instance == after.position().instance)
    }

    /// A read that makes any other acknowledgement. One that lags behind `after` may be from before a restore, or of
    /// another order. The servers can tell only a subscription that begins there.
    pub(crate) fn for_other_ack(&self) -> Option<Self> {
        let ack = self.ack.filter(|ack| self.usable_ack().is_none() && ack.position().seq.get() > 0)?;
        Some(Self { cursor: self.cursor, after: Some(ack), ack: Some(ack), limit: 1, wait: Span::new(0), behind: None })
    }
}

/// A fresh read.
#[derive(Debug)]
pub(crate) struct Fresh {
    pub(crate) service: NodeId,
    pub(crate) bookmark: Bookmark,
    pub(crate) votes: String,
    pub(crate) target: Option<Position>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FreshBody {
    participant: Value,
    bookmark: String,
    votes: String,
    target: Option<String>,
}

impl Fresh {
    pub(crate) fn parse(body: &[u8], seal: &Seal) -> Result<Self, Problem> {
        let body: FreshBody = object(body)?;
        let Some(service) = integer(&body.participant).map(NodeId::new) else {
            return Err(Problem::invalid(format_args!("`participant` must be a number from 0 to {}", u32::MAX)));
        };
        let bookmark = bookmark("bookmark", &body.bookmark)?;
        // The votes matter only after a restore, which is too late to find out that a program sends the wrong text.
        if !FreshWait::can_read_votes(&body.votes) {
            return Err(Problem::invalid(
                "`votes` was changed or truncated, or was written by a later release; send the `votes` column of \
                 the replica's `ordain_state` table unchanged",
            ));
        }
        let wrong_target = "`target` was changed or truncated, or belongs to another participant; copy `target` \
            exactly from the previous response, or omit it";
        let target = match body.target.as_deref() {
            None | Some("") => None,
            Some(text) => Some(seal.read_target(service, text).ok_or_else(|| Problem::invalid(wrong_target))?),
        };
        Ok(Self { service, bookmark, votes: body.votes, target })
    }
}

fn object<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    // Some tools on Windows begin every text with a byte order mark.
    let body = ordain_os::text::line(body).unwrap_or_default();
    // serde would also fill a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Problem::invalid("the body must be a JSON object; /openapi.json lists its fields"));
    }
    serde_json::from_slice(body).map_err(|error| Problem::invalid(format_args!("the body is invalid: {error}")))
}

/// An integer below 2^53. In JSON Schema, 7.0 is one too, and some languages write every number in that way.
fn integer<T: FromStr>(value: &Value) -> Option<T> {
    // A float without a fraction prints as an integer. The addition turns -0 into 0.
    (value.as_f64()? + 0.0).to_string().parse().ok()
}

/// A bookmark has a check, so one that was changed or invented never reaches the servers.
fn bookmark(field: &str, text: &str) -> Result<Bookmark, Problem> {
    text.parse().map_err(|error| Problem::invalid(format_args!("`{field}`: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(kind: Kind, query: &str, lines: &[(&'static str, &str)]) -> Result<Transaction, Problem> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, hyper::header::HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        Transaction::parse(kind, query, &headers, Vec::new(), &Seal::of("shop"))
    }

    #[track_caller]
    fn assert_invalid<T: std::fmt::Debug>(parsed: Result<T, Problem>, words: &str) {
        let problem = parsed.unwrap_err();
        assert!(problem.status == 400 && problem.detail.contains(words), "{problem:?} lacks {words}");
    }

    #[test]
    fn only_a_send_needs_a_token() {
        let token = Seal::of("shop").write_token("79a438a57ffd58d2-1500".parse().unwrap());
        for (kind, query, needs_token, wait_for) in [
            (Kind::Send, "participants=7", true, WaitFor::Place),
            (Kind::Call, "participants=7", false, WaitFor::Result),
            (Kind::Call, "participants=7%2C9", false, WaitFor::Result),
            (Kind::Call, "results=all&participants=7,9", false, WaitFor::AllResults),
        ] {
            assert_eq!(parse(kind, query, &[(KEY_HEADER, "k")]).is_err(), needs_token, "{query}");
            let parsed = parse(kind, query, &[(KEY_HEADER, "k"), (TOKEN_HEADER, &token)]).unwrap();
            assert_eq!((parsed.wait_for, parsed.token.is_some()), (wait_for, true), "{query}");
        }
    }

    #[test]
    fn a_wrong_query_is_named() {
        let many: Vec<String> = (0..=PARTICIPANTS_MAX).map(|id| id.to_string()).collect();
        for (query, words) in [
            ("", "must list"),
            ("participants=7,", "must list"),
            ("participants=%2B7", "must list"),
            ("participants=4294967296", "must list"),
            (&format!("participants={}", many.join(",")), "must list"),
            ("participants=7,7", "7 twice"),
            ("participants=7&participants=9", "given twice"),
            ("participant=7", "no parameter `participant`"),
            ("participants=7&results=first", "only be `all`"),
        ] {
            assert_invalid(parse(Kind::Call, query, &[(KEY_HEADER, "k")]), words);
        }
        assert_invalid(parse(Kind::Send, "participants=7&results=all", &[]), "does not accept `results`");
    }

    #[test]
    fn a_key_is_the_same_bare_and_in_quotes() {
        let call = |key: &str| parse(Kind::Call, "participants=7", &[(KEY_HEADER, key)]);
        let longest = "k".repeat(KEY_MAX);
        for (bare, quoted) in [("a b", r#""a b""#), (r#"a"\"#, r#""a\"\\""#), (&longest, &format!("\"{longest}\""))] {
            assert_eq!(call(bare).unwrap().tx, call(quoted).unwrap().tx, "{bare}");
        }
        for wrong in ["", "\"\"", "\"", "\"open", r#""a"b""#, r#""a\n""#, &format!("{longest}k")] {
            assert_invalid(call(wrong), "1 to 255 characters");
        }
        for unprintable in ["é", "a\tb"] {
            assert_invalid(call(unprintable), "printable ASCII");
        }
        assert_invalid(parse(Kind::Call, "participants=7", &[]), "Idempotency-Key is missing");
        assert_invalid(parse(Kind::Call, "participants=7", &[(KEY_HEADER, "a"), (KEY_HEADER, "b")]), "given twice");
    }

    #[test]
    fn a_read_has_defaults_and_names_what_is_wrong() {
        let read = Read::parse(br#"{"participant": "all", "after": "", "cursor": null}"#).unwrap();
        assert_eq!((read.cursor, read.after, read.ack), (CursorId::unnamed(None), Some(Bookmark::START), None));
        assert_eq!(Read::parse(br#"{"participant": 7}"#).unwrap().after, None);
        assert_eq!(Read::parse(br#"{"participant": 7, "after": null}"#).unwrap().after, Some(Bookmark::START));
        assert_eq!((read.limit, read.wait), (READ_MAX, WAIT_MAX));
        let read = Read::parse("\u{feff}{\"participant\": 7, \"limit\": 1e2, \"wait_ms\": 1500.0}".as_bytes()).unwrap();
        assert_eq!((read.limit, read.wait), (100, Span::millis(1_500)));
        let read = Read::parse(br#"{"participant": 7.0, "limit": 1e2, "wait_ms": -0.0}"#).unwrap();
        assert_eq!((read.cursor, read.limit, read.wait), (CursorId::unnamed(Some(NodeId::new(7))), 100, Span::new(0)));
        for (body, words) in [
            ("", "JSON object"),
            ("[7, null, null, null, null, null]", "JSON object"),
            ("{}", "missing field `participant`"),
            (r#"{"participant": "7"}"#, "must be a number"),
            (r#"{"participant": 7.5}"#, "must be a number"),
            (r#"{"participant": 4294967296}"#, "must be a number"),
            (r#"{"participant": 7, "afer": ""}"#, "unknown field `afer`"),
            (r#"{"participant": 7, "after": "b1-0000000000000001-p7-5-00000000"}"#, "`after`: this is not a bookmark"),
            (r#"{"participant": 7, "ack": "5"}"#, "`ack`: this is not a bookmark"),
            (r#"{"participant": 7, "cursor": "a b"}"#, "`cursor`"),
            (r#"{"participant": 7, "limit": 0}"#, "from 1 to 1000"),
            (r#"{"participant": 7, "limit": 1001}"#, "from 1 to 1000"),
            (r#"{"participant": 7, "wait_ms": 25001}"#, "from 0 to 25000"),
            (r#"{"participant": 7, "wait_ms": -1}"#, "from 0 to 25000"),
            (r#"{"participant": 7, "wait_ms": 1.5}"#, "from 0 to 25000"),
            (r#"{"participant": 7, "limit": "5"}"#, "from 1 to 1000"),
        ] {
            assert_invalid(Read::parse(body.as_bytes()), words);
        }
    }

    #[test]
    fn a_fresh_read_names_what_is_wrong() {
        for (body, words) in [
            (r#"{"participant": 7, "bookmark": ""}"#, "missing field `votes`"),
            (r#"{"participant": 7, "bookmark": "b1", "votes": ""}"#, "`bookmark`"),
            (r#"{"participant": 7, "bookmark": "", "votes": "v1 0 0"}"#, "`votes` was changed"),
            (r#"{"participant": 7, "bookmark": "", "votes": "", "target": "40"}"#, "`target` was changed"),
        ] {
            assert_invalid(Fresh::parse(body.as_bytes(), &Seal::of("shop")), words);
        }
    }
}
