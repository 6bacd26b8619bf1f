//! A port that answers `GET` requests with short texts: metrics, and the health of a process.
//!
//! Each connection gets one answer. Clients are not authenticated, so that the size of requests, the number of
//! connections and their duration are limited. Everything runs on a thread of its own: a slow page delays only others
//! of this port.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{oneshot, watch};

use crate::task;
use crate::tcp::{ReservedPort, TcpListener, TcpStream};

/// The largest size of a request line and its headers.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The largest duration of a connection, until its answer has been read.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest number of open connections. For a further one, the address with the most connections loses its oldest.
const CONNECTIONS_MAX: usize = 64;
/// Pause after an accept that failed, mostly because there are no file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    status: &'static str,
    text: String,
}

impl Response {
    /// A response with status 200.
    pub fn ok(text: impl Into<String>) -> Self {
        Self { status: "200 OK", text: text.into() }
    }

    /// A response with status 503, and the reason why the process cannot serve now.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self { status: "503 Service Unavailable", text: reason.into() }
    }

    fn refusal(status: &'static str) -> Self {
        Self { status, text: format!("{status}\n") }
    }

    /// Returns the encoded response; for `HEAD` without the text.
    fn encode(&self, with_text: bool) -> String {
        let Self { status, text } = self;
        let length = text.len();
        format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\nContent-Length: {length}\r\n\
             Connection: close\r\n\r\n{}",
            if with_text { text } else { "" }
        )
    }
}

/// Serves `page(path)` on a thread of its own, until `stop` is true. `None`: there is no such page.
///
/// # Errors
/// When the thread cannot be spawned.
pub fn serve<P>(port: ReservedPort, mut stop: watch::Receiver<bool>, page: P) -> io::Result<()>
where
    P: Fn(&str) -> Option<Response> + Send + 'static,
{
    task::thread("annulet-http", async move || {
        let listener = match port.listen() {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "no metrics can be had"),
        };
        tokio::select! {
            () = accept(&listener, Rc::new(page)) => {}
            // Fails only when the process ends.
            _ = stop.wait_for(|stop| *stop) => {}
        }
    })
}

async fn accept<P>(listener: &TcpListener, page: Rc<P>)
where
    P: Fn(&str) -> Option<Response> + 'static,
{
    let mut guests = Guests::default();
    loop {
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (leave, page) = (guests.enter(address.ip()), Rc::clone(&page));
        tokio::task::spawn_local(async move {
            // Clients that send no request in time, or close the connection, get no answer.
            tokio::select! {
                _ = tokio::time::timeout(EXCHANGE_TIMEOUT, answer(stream, &*page)) => {}
                _ = leave => {}
            }
        });
    }
}

/// The open connections, in order of arrival.
#[derive(Debug, Default)]
struct Guests(VecDeque<(IpAddr, oneshot::Sender<()>)>);

impl Guests {
    /// Adds a connection. The receiver ends when it has to be closed for another one.
    fn enter(&mut self, address: IpAddr) -> oneshot::Receiver<()> {
        let address = address.to_canonical();
        self.0.retain(|(_, stay)| !stay.is_closed());
        if self.0.len() >= CONNECTIONS_MAX {
            let count = |of: &IpAddr| self.0.iter().filter(|(address, _)| address == of).count();
            let most = self.0.iter().map(|(address, _)| count(address)).max();
            let oldest = self.0.iter().position(|(address, _)| Some(count(address)) == most);
            // Dropping the sender ends the receiver.
            oldest.map(|oldest| self.0.remove(oldest));
        }
        let (stay, leave) = oneshot::channel();
        self.0.push_back((address, stay));
        leave
    }
}

/// Reads one request and answers it.
async fn answer(mut stream: TcpStream, page: &impl Fn(&str) -> Option<Response>) -> io::Result<()> {
    let mut request = Vec::new();
    let reply = loop {
        if let Some(reply) = reply(&request, page) {
            break reply;
        }
        let mut chunk = [0; 1024];
        match stream.read(&mut chunk).await? {
            0 => return Ok(()),
            length => request.extend_from_slice(&chunk[..length]),
        }
    };
    stream.write_all(reply.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing a connection with unread input could discard the response.
    while stream.read(&mut [0; 1024]).await? > 0 {}
    Ok(())
}

/// Returns the answer to a request; `None`: it is not complete.
fn reply(request: &[u8], page: &impl Fn(&str) -> Option<Response>) -> Option<String> {
    let is_complete = request.windows(4).any(|end| end == b"\r\n\r\n");
    if !is_complete {
        let is_too_long = request.len() > REQUEST_BYTES_MAX;
        return is_too_long
            .then(|| Response::refusal("431 Request Header Fields Too Large").encode(true));
    }
    let line = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let words: Vec<&str> = std::str::from_utf8(line).unwrap_or_default().split(' ').collect();
    let (page, with_text) = match words[..] {
        [method @ ("GET" | "HEAD"), target, "HTTP/1.0" | "HTTP/1.1"] => {
            let path = target.split('?').next().unwrap_or_default();
            let page = page(path).unwrap_or_else(|| Response::refusal("404 Not Found"));
            (page, method == "GET")
        }
        [_, _, "HTTP/1.0" | "HTTP/1.1"] => (Response::refusal("405 Method Not Allowed"), true),
        _ => (Response::refusal("400 Bad Request"), true),
    };
    Some(page.encode(with_text))
}
