//! Writes answers. Places and transactions have the fields that the commands print, except that `ts` is a string,
//! because JavaScript would round the number.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use ordain_client::{Batch, Place, split_results};
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp, TxId};
use serde::Serialize;

use crate::problem::Problem;

pub(crate) type Reply = Response<Full<Bytes>>;

pub(crate) const JSON: &str = "application/json";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const BYTES: &str = "application/octet-stream";

pub(crate) fn of(content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    reply
}

/// One line of JSON.
fn json(content_type: &'static str, value: &impl Serialize) -> Reply {
    let mut body = serde_json::to_vec(value).expect("every answer has a JSON form");
    body.push(b'\n');
    of(content_type, body)
}

pub(crate) fn problem(problem: &Problem) -> Reply {
    let mut reply = json("application/problem+json", &problem.json());
    *reply.status_mut() = problem.status;
    if let Some(seconds) = problem.retry_after() {
        reply.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    if problem.status == StatusCode::UNAUTHORIZED {
        reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    reply
}

/// A token has no line end, so that a program can put it into a header as it is.
pub(crate) fn token(text: String) -> Reply {
    let mut reply = of(TEXT, text);
    // A cache would hand out one id twice, or tokens that are too old for the servers.
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

#[derive(Serialize)]
struct Part {
    id: u32,
    seq: u64,
}

/// What places and transactions have in common.
#[derive(Serialize)]
struct Head {
    order: u64,
    ts: String,
    tx: String,
    parts: Vec<Part>,
}

impl Head {
    fn new(order: OrderNo, ts: Timestamp, tx: TxId, parts: impl Iterator<Item = (NodeId, ParticipantSeq)>) -> Self {
        let parts = parts.map(|(id, seq)| Part { id: id.get(), seq: seq.get() }).collect();
        Self { order: order.get(), ts: ts.get().to_string(), tx: tx.to_string(), parts }
    }
}

pub(crate) fn place(place: &Place) -> Reply {
    #[derive(Serialize)]
    struct Body {
        #[serde(flatten)]
        head: Head,
        instance: String,
    }
    let head = Head::new(place.order, place.ts, place.tx, place.parts().map(|part| (part.id, part.seq)));
    json(JSON, &Body { head, instance: place.instance.to_string() })
}

/// The results of all participants, from the joined form in which the client returns them.
pub(crate) fn results(joined: &[u8]) -> Reply {
    #[derive(Serialize)]
    struct Body {
        results: BTreeMap<u32, String>,
    }
    let results = split_results(joined).into_iter().map(|(id, result)| (id.get(), STANDARD.encode(result))).collect();
    json(JSON, &Body { results })
}

pub(crate) fn batch(batch: &Batch) -> Reply {
    #[derive(Serialize)]
    struct Transaction {
        #[serde(flatten)]
        head: Head,
        #[serde(skip_serializing_if = "Option::is_none")]
        sender: Option<String>,
        data: String,
    }
    #[derive(Serialize)]
    struct Body {
        transactions: Vec<Transaction>,
        bookmark: String,
    }
    let transactions = batch.iter().map(|transaction| Transaction {
        head: Head::new(transaction.order, transaction.ts, transaction.tx, transaction.parts()),
        sender: transaction.sender.map(|sender| sender.to_string()),
        data: STANDARD.encode(transaction.data),
    });
    json(JSON, &Body { transactions: transactions.collect(), bookmark: batch.bookmark().to_string() })
}

/// The answer to a fresh read. A database that is fresh has no target left to reach.
pub(crate) fn freshness(target: Option<String>) -> Reply {
    #[derive(Serialize)]
    struct Body {
        fresh: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        target: Option<String>,
    }
    json(JSON, &Body { fresh: target.is_none(), target })
}
