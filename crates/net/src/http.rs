//! An HTTP server that answers `GET` requests with short texts: metrics, and the health of a process.
//!
//! Each connection gets one response. Clients need not be authenticated, so that the size of requests, the number of
//! connections and their duration are limited. Everything runs on a thread of its own: a slow page delays only others
//! of this port.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::tcp::{ReservedPort, TcpListener, TcpStream};
use crate::tls::{TlsAcceptor, TlsContext};
use crate::{ConnectionLimiter, task};

/// The largest size of a request line and its headers.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The largest duration of a connection, until its response has been read.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of open connections. For a further one, the address with the most connections loses its oldest.
const CONNECTIONS_MAX: usize = 64;
/// Pause after an accept that failed, mostly because there are no file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The pages that need no client certificate, since the probes of Kubernetes and load balancers have none.
const HEALTH_PATHS: [&str; 2] = ["/healthz", "/readyz"];
/// The content type of Prometheus's text format.
const TEXT_PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// An HTTP response with a text body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    status: StatusCode,
    text: String,
}

impl Response {
    /// A response with status 200.
    pub fn ok(text: impl Into<String>) -> Self {
        Self { status: StatusCode::OK, text: text.into() }
    }

    /// A response with status 503, and the reason why the process cannot serve now.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, text: reason.into() }
    }

    fn error(status: StatusCode) -> Self {
        Self { status, text: format!("{status}\n") }
    }
}

/// Serves `page(path)` on a thread of its own, until `stop` is true. `None`: there is no such page.
///
/// # Errors
/// When the thread cannot be spawned.
pub fn serve<P>(
    port: ReservedPort,
    tls: &TlsContext,
    mut stop: watch::Receiver<bool>,
    page: P,
) -> io::Result<()>
where
    P: Fn(&str) -> Option<Response> + Send + 'static,
{
    let acceptor = TlsAcceptor::for_http(tls);
    task::thread("annulet-http", async move || {
        let listener = match port.listen() {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "cannot open the metrics port"),
        };
        tokio::select! {
            () = accept(&listener, &acceptor, Rc::new(page)) => {}
            // Fails only when the process ends.
            _ = stop.wait_for(|stop| *stop) => {}
        }
    })
}

async fn accept<P>(listener: &TcpListener, acceptor: &TlsAcceptor, page: Rc<P>)
where
    P: Fn(&str) -> Option<Response> + 'static,
{
    let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (permit, page) = (limiter.acquire(address.ip()), Rc::clone(&page));
        let acceptor = acceptor.clone();
        tokio::task::spawn_local(async move {
            // Clients that send no request in time, or close the connection, get no response.
            tokio::select! {
                _ = tokio::time::timeout(EXCHANGE_TIMEOUT, respond(stream, &acceptor, &*page)) => {}
                () = permit.revoked() => {}
            }
        });
    }
}

/// Serves one request, and waits until the client closes the connection.
async fn respond(
    stream: TcpStream,
    acceptor: &TlsAcceptor,
    page: &impl Fn(&str) -> Option<Response>,
) -> io::Result<u64> {
    let mut stream = acceptor.accept(stream).await.ok_or(io::ErrorKind::PermissionDenied)?;
    let lacks_certificate = acceptor.lacks_certificate(&stream);
    let service = service_fn(|request| {
        let Response { status, text } = match *request.method() {
            _ if lacks_certificate && !HEALTH_PATHS.contains(&request.uri().path()) => Response {
                status: StatusCode::FORBIDDEN,
                text: "this page requires a client certificate\n".to_owned(),
            },
            Method::GET | Method::HEAD => {
                page(request.uri().path()).unwrap_or_else(|| Response::error(StatusCode::NOT_FOUND))
            }
            _ => Response::error(StatusCode::METHOD_NOT_ALLOWED),
        };
        let mut response = hyper::Response::new(text);
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT_PLAIN));
        ready(Ok::<_, Infallible>(response))
    });
    // After an error hyper has answered the malformed request itself, or the connection is broken. There is no Date
    // header, since the simulator could not replace its clock.
    let _ = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .auto_date_header(false)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    stream.shutdown().await?;
    // Closing a connection with unread input could discard the response.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}
