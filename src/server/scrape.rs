//! `/metrics` for Prometheus: a thread that reads the server's own stats file when it is asked.
//!
//! **Why a thread that reads the file.** It shares only the processor and the address space with the roles, so a slow
//! or hostile client delays only itself. The thread's priority is not lowered (`nice`): while it maps the file, other
//! threads block on page faults and address space changes, and a low-priority thread could be descheduled for a long
//! time at that moment.
//! **Why hyper and tokio**: a port that anybody can reach needs a well-tested HTTP parser.
//! **Limits**: [`CONNECTIONS_MAX`] connections at once, each for at most [`CONNECTION_MAX`] and with at most
//! [`HEAD_MAX`] bytes of headers. **Not here**: the page's content ([`exposition`]).
use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Semaphore;

use crate::stats::exposition;
use crate::stats::read::Snapshot;

/// Maximum number of concurrent connections; further ones wait.
pub const CONNECTIONS_MAX: usize = 8;
/// How long a connection may last. Prometheus makes a new one then.
pub const CONNECTION_MAX: Duration = Duration::from_secs(600);
/// Timeout for reading a request's headers.
const HEAD_PATIENCE: Duration = Duration::from_secs(10);
/// Maximum size of a request's headers.
pub const HEAD_MAX: usize = 16 << 10;

/// Serves the figures in `file` at `address`, from a thread of its own, until the process ends.
///
/// # Errors
/// If the port cannot be bound or the thread cannot be started.
pub fn start(address: SocketAddr, file: PathBuf) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let local = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    thread::Builder::new().name("metrics".to_owned()).spawn(move || {
        if let Err(cause) = runtime.block_on(serve(listener, Arc::from(file))) {
            tracing::warn!("metrics are no longer served at {local}: {cause}; restart this server to serve them again");
        }
    })?;
    Ok(local)
}

async fn serve(listener: TcpListener, file: Arc<Path>) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = Arc::clone(&free).acquire_owned().await else { return Ok(()) };
        let Ok((stream, _)) = listener.accept().await else {
            // Errors such as too many open files are temporary.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let file = Arc::clone(&file);
        tokio::spawn(async move {
            let answering = service_fn(move |request| {
                let answer = answer(&request, &file);
                async { Ok::<_, Infallible>(answer) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEAD_PATIENCE).max_buf_size(HEAD_MAX);
            // A failed connection affects only its own client.
            let _ended =
                tokio::time::timeout(CONNECTION_MAX, http.serve_connection(TokioIo::new(stream), answering)).await;
            drop(place);
        });
    }
}

fn answer(request: &Request<Incoming>, file: &Path) -> Response<Full<Bytes>> {
    let text = |status, text: String| {
        let mut response = Response::new(Full::new(Bytes::from(text)));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static(exposition::CONTENT_TYPE));
        response
    };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "GET /metrics\n".to_owned());
        response.headers_mut().insert(ALLOW, hyper::header::HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    if request.uri().path() != "/metrics" {
        return text(StatusCode::NOT_FOUND, "The figures of this server are at /metrics\n".to_owned());
    }
    match Snapshot::read(file) {
        Ok(snapshot) => text(StatusCode::OK, exposition::page(&snapshot)),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}
