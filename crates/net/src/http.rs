//! An HTTP server that answers `GET` requests for metrics, the health of a process, and the dashboard.
//!
//! Each connection gets one response. Clients need not be authenticated, so that the size of requests, the number of
//! connections and their duration are limited. Everything runs on a thread of its own: a slow page delays only others
//! of this port.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;

use crate::tcp::{ReservedPort, TcpListener, TcpStream};
use crate::tls::{TlsAcceptor, TlsContext};
use crate::{ConnectionLimiter, limiter, task};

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

/// An extension of each request that names its client: the IPv4 address, or the /64 prefix of the IPv6 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientNetwork(pub IpAddr);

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

    fn into_http<B: From<String>>(self) -> hyper::Response<B> {
        let mut response = hyper::Response::new(self.text.into());
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT_PLAIN));
        response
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
    let tls = tls.clone();
    task::thread("annulet-http", async move || {
        let listener = match port.listen() {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "cannot open the metrics port"),
        };
        tokio::select! {
            () = serve_pages(&listener, &tls, page) => {}
            // Fails only when the process ends.
            _ = stop.wait_for(|stop| *stop) => {}
        }
    })
}

async fn serve_pages(
    listener: &TcpListener,
    tls: &TlsContext,
    page: impl Fn(&str) -> Option<Response> + 'static,
) {
    let handler = async move |request: Request<Incoming>| {
        page(request.uri().path())
            .unwrap_or_else(|| Response::error(StatusCode::NOT_FOUND))
            .into_http::<String>()
    };
    serve_requests(listener, tls, handler).await;
}

/// Passes the `GET` and `HEAD` requests of a port to `handler`, within the limits of this module, and never returns. Must be
/// called on a [`task::thread`].
pub async fn serve_requests<B>(
    listener: &TcpListener,
    tls: &TlsContext,
    handler: impl AsyncFn(Request<Incoming>) -> hyper::Response<B> + 'static,
) where
    B: Body<Error: Error + Send + Sync> + From<String> + 'static,
{
    let acceptor = TlsAcceptor::for_http(tls);
    let handler = Rc::new(handler);
    let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let permit = limiter.acquire(address.ip());
        let client = ClientNetwork(limiter::network(address.ip()));
        let handler = Rc::clone(&handler);
        let acceptor = acceptor.clone();
        tokio::task::spawn_local(async move {
            // Clients that send no request in time, or close the connection, get no response.
            tokio::select! {
                _ = tokio::time::timeout(EXCHANGE_TIMEOUT, respond(stream, client, &acceptor, &*handler)) => {}
                () = permit.revoked() => {}
            }
        });
    }
}

/// Serves one request, and waits until the client closes the connection.
async fn respond<B: Body<Error: Error + Send + Sync> + From<String> + 'static>(
    stream: TcpStream,
    client: ClientNetwork,
    acceptor: &TlsAcceptor,
    handler: &impl AsyncFn(Request<Incoming>) -> hyper::Response<B>,
) -> io::Result<u64> {
    let mut stream = acceptor.accept(stream).await.ok_or(io::ErrorKind::PermissionDenied)?;
    let lacks_certificate = acceptor.lacks_certificate(&stream);
    let service = service_fn(|mut request: Request<Incoming>| async move {
        request.extensions_mut().insert(client);
        Ok::<_, Infallible>(match *request.method() {
            _ if lacks_certificate && !HEALTH_PATHS.contains(&request.uri().path()) => {
                let text = "this page requires a client certificate\n".to_owned();
                Response { status: StatusCode::FORBIDDEN, text }.into_http()
            }
            Method::GET | Method::HEAD => handler(request).await,
            _ => Response::error(StatusCode::METHOD_NOT_ALLOWED).into_http(),
        })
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
