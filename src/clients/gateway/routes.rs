//! Takes a request through its steps: find its route, authenticate it, receive its body, parse it, admit it, and
//! answer.
//!
//! **Why admission comes last.** A slow caller then holds only its connection, and no slot that others need.

use std::rc::Rc;

use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, CONNECTION, EXPECT, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use ordain_client::error_codes::{Code, Error};
use ordain_client::{FreshReader, WaitFor};
use ordain_os::clock;
use ordain_types::Span;

use crate::admission::{Share, Slots};
use crate::connections::{Connection, Connections};
use crate::feeds::Feeds;
use crate::fresh::{self, Freshness};
use crate::limits::{BODY_MAX, REQUESTS_MAX, SUBSCRIPTIONS_MAX};
use crate::metrics::{self, Ending, Metrics, Usage};
use crate::problem::Problem;
use crate::reply::{self, Reply};
use crate::request::{Fresh, Kind, Read, Transaction, check_framing, parameters};
use crate::seal::Seal;
use crate::secret::Secrets;
use crate::sender::Sender;

const OPENAPI: &str = include_str!("openapi.json");
/// How long `/ready` waits for the servers. Kubernetes gives a probe one second by default.
const READY_WAIT: Span = Span::millis(800);
/// How much of a body that is too long is read and discarded. Many clients look for an answer only once they have sent
/// it all, and would otherwise see a broken connection, which tells them to repeat the request.
const DISCARD_MAX: usize = 16 << 20;
/// A batch of up to so many bytes is encoded at once, and a longer one waits for its turn.
const SHORT_BATCH_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    NewId,
    RetryToken,
    Order(Kind),
    Read,
    Fresh,
    Live,
    Ready,
    Metrics,
    OpenApi,
}

#[derive(Debug)]
struct Route {
    method: &'static str,
    path: &'static str,
    /// Its label in the metrics.
    name: &'static str,
    action: Action,
}

const ROUTES: [Route; 10] = [
    Route { method: "GET", path: "/v1/new-id", name: "new_id", action: Action::NewId },
    Route { method: "POST", path: "/v1/send", name: "send", action: Action::Order(Kind::Send) },
    Route { method: "POST", path: "/v1/call", name: "call", action: Action::Order(Kind::Call) },
    Route { method: "POST", path: "/v1/read", name: "read", action: Action::Read },
    Route { method: "POST", path: "/v1/fresh", name: "fresh", action: Action::Fresh },
    Route { method: "GET", path: "/v1/retry-token", name: "retry_token", action: Action::RetryToken },
    Route { method: "GET", path: "/live", name: "live", action: Action::Live },
    Route { method: "GET", path: "/ready", name: "ready", action: Action::Ready },
    Route { method: "GET", path: "/metrics", name: "metrics", action: Action::Metrics },
    Route { method: "GET", path: "/openapi.json", name: "openapi", action: Action::OpenApi },
];

impl Route {
    fn allows(&self, method: &Method) -> bool {
        method == self.method || (method == Method::HEAD && self.method == "GET")
    }

    fn allowed(&self) -> &'static str {
        if self.method == "GET" { "GET, HEAD" } else { self.method }
    }
}

/// All that requests share.
#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) secrets: Secrets,
    pub(crate) seal: Seal,
    pub(crate) timeout: Span,
    pub(crate) slots: Slots,
    pub(crate) sender: Rc<Sender>,
    pub(crate) feeds: Feeds,
    /// The queue of the reads that have a long answer to encode.
    pub(crate) long_answers: tokio::sync::Mutex<()>,
    pub(crate) fresh_reader: FreshReader,
    pub(crate) connections: Rc<Connections>,
    pub(crate) metrics: Metrics,
}

impl Routes {
    pub(crate) async fn answer(self: Rc<Self>, request: Request<Incoming>, connection: Rc<Connection>) -> Reply {
        let began = clock::monotonic();
        let route = ROUTES.iter().find(|route| route.path == request.uri().path());
        let (mut reply, code) = match self.handle(route, request, &connection).await {
            Ok(reply) => (reply, "ok"),
            Err(problem) => (reply::problem(&problem), problem.code),
        };
        if let Some(route) = route
            && reply.status() == StatusCode::METHOD_NOT_ALLOWED
        {
            reply.headers_mut().insert(ALLOW, HeaderValue::from_static(route.allowed()));
        }
        if self.connections.is_draining() {
            reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        let ending =
            Ending { route: route.map_or("unknown", |route| route.name), status: reply.status().as_u16(), code };
        self.metrics.record(ending, clock::monotonic().since(began));
        reply
    }

    async fn handle(
        &self,
        route: Option<&Route>,
        request: Request<Incoming>,
        connection: &Connection,
    ) -> Result<Reply, Problem> {
        let (head, body) = request.into_parts();
        let action = self.check(route, &head);
        let body = match action {
            Ok(Action::Order(_) | Action::Read | Action::Fresh) => receive(&head, body, BODY_MAX).await,
            // The body is of no use, so none of it is kept. Thus a caller without the secret takes hardly any memory.
            _ => receive(&head, body, 0).await.or(Ok(Vec::new())),
        };
        connection.on_received();
        let query = head.uri.query().unwrap_or_default();
        match action? {
            Action::Order(kind) => self.order(Transaction::parse(kind, query, &head.headers, body?, &self.seal)?).await,
            Action::Read => {
                parameters(query, [])?;
                let read = Read::parse(&body?)?;
                self.read(&read, connection).await
            }
            Action::Fresh => {
                parameters(query, [])?;
                let request = Fresh::parse(&body?, &self.seal)?;
                self.fresh(&request).await
            }
            Action::NewId => {
                parameters(query, [])?;
                Ok(reply::token(ordain_client::RetryId::random(self.sender.retry_token().await?).to_string()))
            }
            Action::RetryToken => {
                parameters(query, [])?;
                let token = self.sender.retry_token().await?;
                Ok(reply::token(self.seal.write_token(token)))
            }
            Action::Live => Ok(reply::of(reply::TEXT, "ok\n")),
            Action::Ready => self.ready().await,
            Action::Metrics => Ok(self.metrics()),
            Action::OpenApi => Ok(reply::of(reply::JSON, OPENAPI)),
        }
    }

    /// Checks the secret, the path, the method, and how the body is sent.
    fn check(&self, route: Option<&Route>, head: &Parts) -> Result<Action, Problem> {
        let has_secret = || head.headers.get(AUTHORIZATION).is_some_and(|value| self.secrets.accept(value.as_bytes()));
        if head.uri.path().starts_with("/v1/") && !has_secret() {
            let detail = "the secret is missing or wrong; send `Authorization: Bearer SECRET`, with a secret from the \
                          gateway's --secret-file";
            return Err(Problem::of_http(StatusCode::UNAUTHORIZED, "unauthorized", detail));
        }
        let Some(route) = route else {
            let detail = "there is no such route; /openapi.json lists all routes";
            return Err(Problem::of_http(StatusCode::NOT_FOUND, "not_found", detail));
        };
        if !route.allows(&head.method) {
            let detail = format_args!("{} requires the method {}", route.path, route.method);
            return Err(Problem::of_http(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", detail));
        }
        if head.method == Method::POST {
            check_framing(&head.headers)?;
        }
        Ok(route.action)
    }

    async fn order(&self, transaction: Transaction) -> Result<Reply, Problem> {
        let wait_for = transaction.wait_for;
        let slot = self.slots.take(Share::of(wait_for, &transaction.participants))?;
        let ordered = self.sender.order(transaction, slot).await?;
        Ok(match wait_for {
            WaitFor::Place => reply::place(&ordered.place),
            WaitFor::Result => reply::of(reply::BYTES, ordered.result),
            WaitFor::AllResults => reply::results(&ordered.result),
        })
    }

    async fn read(&self, read: &Read, connection: &Connection) -> Result<Reply, Problem> {
        let slot = self.slots.take(Share::Reads)?;
        let batch = self.feeds.read(read).await?;
        connection.hold_until_sent(slot);
        if batch.encoded().len() > SHORT_BATCH_MAX {
            // The event loop looks at its sockets only now and then while tasks are ready. With this, it does so before
            // each long answer, so other requests wait for one of those, and not for those of all busy readers.
            let _turn = self.long_answers.lock().await;
            tokio::task::yield_now().await;
        }
        Ok(reply::batch(&batch))
    }

    async fn fresh(&self, request: &Fresh) -> Result<Reply, Problem> {
        let _slot = self.slots.take(Share::FreshReads)?;
        let target = match fresh::judge(&self.fresh_reader, request, self.timeout).await.map_err(Error::from)? {
            Freshness::Fresh => None,
            Freshness::Behind(target) => Some(self.seal.write_target(request.service, target)),
        };
        Ok(reply::freshness(target))
    }

    async fn ready(&self) -> Result<Reply, Problem> {
        match self.sender.check_ready(READY_WAIT).await {
            Ok(()) => Ok(reply::of(reply::TEXT, "ok\n")),
            Err(error) => Err(Problem::temporary(Code::Unavailable, error)),
        }
    }

    fn metrics(&self) -> Reply {
        let usages = [
            Usage {
                name: "requests_in_flight",
                help: "Requests in flight (sends, calls, reads and freshness checks).",
                used: self.slots.in_flight(),
                max: REQUESTS_MAX,
            },
            Usage {
                name: "connections",
                help: "Open connections.",
                used: self.connections.open(),
                max: self.connections.max,
            },
            Usage {
                name: "subscriptions",
                help: "Subscriptions that are serving a read, or are cached for the next read.",
                used: self.feeds.open(),
                max: SUBSCRIPTIONS_MAX,
            },
        ];
        reply::of(metrics::CONTENT_TYPE, self.metrics.page(&usages, &self.connections.closed()))
    }
}

/// Receives a body of at most `most` bytes.
async fn receive(head: &Parts, mut body: Incoming, most: usize) -> Result<Vec<u8>, Problem> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut kept = Vec::with_capacity(if announced <= most { announced } else { 0 });
    let mut len = 0;
    // A caller that waits for "100 Continue" looks for an answer first, so it is not asked for a body that is refused.
    let is_unwanted = head.headers.contains_key(EXPECT) && (most == 0 || announced > most);
    while !is_unwanted
        && len.max(announced) <= DISCARD_MAX
        && let Some(frame) = body.frame().await
    {
        let frame = frame.map_err(|error| Problem::invalid(format_args!("the body is incomplete: {error}")))?;
        let Some(bytes) = frame.data_ref() else { continue };
        len += bytes.len();
        if len.max(announced) <= most {
            kept.extend_from_slice(bytes);
        }
    }
    if len.max(announced) > most {
        let detail = format_args!(
            "the body is longer than {most} bytes, which is the largest payload that a transaction can carry"
        );
        return Err(Error::new(Code::DataTooLong, detail).into());
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use ordain_types::PARTICIPANTS_MAX;
    use serde_json::Value;

    use super::*;
    use crate::limits::{READ_MAX, WAIT_MAX};

    #[test]
    fn the_description_has_the_routes_and_limits_of_the_code() {
        let description: Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(description["paths"].as_object().unwrap().len(), ROUTES.len());
        for route in ROUTES {
            let operation = &description["paths"][route.path][route.method.to_lowercase()];
            assert!(operation.is_object(), "{route:?}");
            let is_open = operation["security"].as_array().is_some_and(Vec::is_empty);
            assert_eq!(is_open, !route.path.starts_with("/v1/"), "{route:?}");
        }
        let components = &description["components"];
        let read = &components["schemas"]["ReadRequest"]["properties"];
        assert_eq!(read["limit"]["maximum"], READ_MAX);
        assert_eq!(Span::millis(read["wait_ms"]["maximum"].as_u64().unwrap()), WAIT_MAX);
        assert_eq!(components["schemas"]["Data"]["maxLength"], BODY_MAX);
        assert_eq!(components["parameters"]["Participants"]["schema"]["maxItems"], PARTICIPANTS_MAX);
    }
}
