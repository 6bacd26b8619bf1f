//! Finds the leading NameNode among several addresses.
//!
//! All addresses are asked at once with a PING, so a paused or unreachable NameNode delays nothing. A stand-by answers
//! `-NOTLEADER`, and names the leader if there is one.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::Stream;
use crate::settings::ValueError;
use crate::tcp::{self, TcpStream};
use crate::tls::{RESP_REFUSAL, TlsContext};

/// Pause before an address is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The largest number of names and of addresses that are asked.
const CANDIDATES_MAX: usize = 32;
/// The longest answer to the PING, in bytes.
const ANSWER_BYTES_MAX: usize = 2048;

/// Returns the entries of a list such as `a:7000,b:7000`.
pub fn split(addresses: &str) -> impl Iterator<Item = &str> {
    addresses.split(',').map(str::trim)
}

/// Checks a list such as `a:7000,b:7000`, and returns it without blanks.
///
/// # Errors
/// When an entry is not `host:port`.
pub fn parse_addresses(text: &str) -> Result<String, ValueError> {
    match split(text).all(is_host_and_port) {
        true => Ok(split(text).collect::<Vec<_>>().join(",")),
        false => Err(ValueError::Malformed(
            "expected HOST:PORT, as in 127.0.0.1:7000, or several with commas",
        )),
    }
}

/// Returns whether an address has the form `host:port`, with a port other than 0. A URL, or an address with a login, does not.
pub fn is_host_and_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/@=\"'".contains(&byte))
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

/// What a task of the search has found.
enum Finding {
    Resolved { name: String, addresses: io::Result<Vec<SocketAddr>> },
    Leader(Stream),
    Standby { address: SocketAddr, answer: String },
    Failed { address: SocketAddr, error: io::Error },
}

/// The state of a name or address that has not led to the leader.
enum Candidate {
    Pending,
    /// With the text of its error reply.
    Standby(String),
    Failed(io::Error),
}

/// Connects to the leader among `addresses`: `host:port`, or several with commas. A host may have several IP addresses. The caller
/// still has to authenticate the other side.
///
/// # Errors
/// As soon as all addresses have failed, or after `timeout` if one is silent or a stand-by (`ResourceBusy`). With several addresses, the text
/// has the reason for each. `PermissionDenied`: the TLS settings of the two sides do not match.
pub async fn connect(addresses: &str, tls: &TlsContext, timeout: Duration) -> io::Result<Stream> {
    search(addresses, tls, timeout, |name| async move { tcp::resolve(&name).await }).await
}

async fn search<F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static>(
    addresses: &str,
    tls: &TlsContext,
    timeout: Duration,
    resolver: impl Fn(String) -> F,
) -> io::Result<Stream> {
    let (findings, mut found) = mpsc::channel(CANDIDATES_MAX);
    // Dropping the set ends all tasks.
    let mut tasks = JoinSet::new();
    let mut names: Vec<String> = Vec::new();
    let mut new_names: Vec<String> = split(addresses).map(str::to_owned).collect();
    let mut candidates: BTreeMap<String, Candidate> = BTreeMap::new();
    let mut asked: Vec<SocketAddr> = Vec::new();
    let deadline = tokio::time::Instant::now() + timeout;
    loop {
        for name in new_names.drain(..) {
            if names.len() < CANDIDATES_MAX && !names.contains(&name) {
                names.push(name.clone());
                candidates.entry(name.clone()).or_insert(Candidate::Pending);
                tasks.spawn(resolve(name.clone(), resolver(name), findings.clone()));
            }
        }
        if candidates.values().all(|it| matches!(it, Candidate::Failed(_))) {
            break;
        }
        let Ok(Some(finding)) = tokio::time::timeout_at(deadline, found.recv()).await else {
            break;
        };
        match finding {
            Finding::Leader(stream) => return Ok(stream),
            Finding::Resolved { name, addresses: Err(error) } => {
                candidates.insert(name, Candidate::Failed(error));
            }
            Finding::Resolved { name, addresses: Ok(addresses) } => {
                if !asked.iter().any(|it| it.to_string() == name) {
                    candidates.remove(&name);
                }
                for address in addresses {
                    // A certificate may be valid for only one of two names with the same address.
                    let is_new = tls.is_enabled() || !asked.contains(&address);
                    if is_new && asked.len() < CANDIDATES_MAX {
                        asked.push(address);
                        candidates.insert(address.to_string(), Candidate::Pending);
                        tasks.spawn(poll(name.clone(), address, tls.clone(), findings.clone()));
                    }
                }
            }
            Finding::Standby { address, answer } => {
                let leader = answer.split(' ').next().filter(|it| is_host_and_port(it));
                new_names.extend(leader.map(str::to_owned));
                candidates.insert(address.to_string(), Candidate::Standby(answer));
            }
            Finding::Failed { address, error } => {
                candidates.insert(address.to_string(), Candidate::Failed(error));
            }
        }
    }
    Err(search_error(candidates, timeout))
}

async fn resolve(
    name: String,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    findings: mpsc::Sender<Finding>,
) {
    let addresses = lookup.await;
    // Fails only when the search is over.
    let _ = findings.send(Finding::Resolved { name, addresses }).await;
}

/// Asks one address of `name` again and again, until it leads.
async fn poll(name: String, address: SocketAddr, tls: TlsContext, findings: mpsc::Sender<Finding>) {
    loop {
        let finding = match wait_until_leading(&name, address, &tls, &findings).await {
            Ok(stream) => return drop(findings.send(Finding::Leader(stream)).await),
            Err(error) => Finding::Failed { address, error },
        };
        let _ = findings.send(finding).await;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn wait_until_leading(
    name: &str,
    address: SocketAddr,
    tls: &TlsContext,
    findings: &mpsc::Sender<Finding>,
) -> io::Result<Stream> {
    let stream = TcpStream::connect(address).await?;
    tcp::tune(&stream)?;
    let mut stream = tls.handshake(name, stream).await?;
    loop {
        stream.write_all(b"*1\r\n$4\r\nPING\r\n").await?;
        let line = read_line(&mut stream).await?;
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("+PONG" | "-NOAUTH", _) => return Ok(stream),
            ("-NOTLEADER", answer) => {
                let _ = findings.send(Finding::Standby { address, answer: answer.into() }).await;
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            _ if line == RESP_REFUSAL.trim_end() => {
                let reason = "it requires TLS; use rediss:// in a URL, or --tls-ca-cert-file on the command line";
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
            }
            _ if line.starts_with('-') => return Err(io::Error::other(&line[1..])),
            _ => {
                let reason = "the answer is not from a NameNode of this release; name one with --namenode HOST:PORT";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
        }
    }
}

/// Reads an answer up to its first control character, and at most [`ANSWER_BYTES_MAX`] bytes.
async fn read_line(stream: &mut Stream) -> io::Result<String> {
    let mut buffer = [0; ANSWER_BYTES_MAX];
    let mut length = 0;
    while length < buffer.len() && !buffer[..length].contains(&b'\n') {
        match stream.read(&mut buffer[length..]).await? {
            0 => {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "it closed the connection",
                ));
            }
            read => length += read,
        }
    }
    let text = String::from_utf8_lossy(&buffer[..length]);
    Ok(text.chars().take_while(|it| !it.is_control()).collect())
}

fn search_error(candidates: BTreeMap<String, Candidate>, timeout: Duration) -> io::Error {
    let error_of = |candidate| match candidate {
        Candidate::Pending => {
            io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {timeout:?}"))
        }
        Candidate::Standby(answer) => io::Error::new(io::ErrorKind::ResourceBusy, answer),
        Candidate::Failed(error) => error,
    };
    let mut errors: BTreeMap<String, io::Error> =
        candidates.into_iter().map(|(address, it)| (address, error_of(it))).collect();
    if errors.len() == 1
        && let Some((_, error)) = errors.pop_first()
    {
        return error;
    }
    let reasons: Vec<String> =
        errors.iter().map(|(address, it)| format!("{address}: {it}")).collect();
    let kinds = || errors.values().map(io::Error::kind);
    let kind = match [io::ErrorKind::ResourceBusy, io::ErrorKind::PermissionDenied]
        .into_iter()
        .find(|kind| kinds().any(|it| it == *kind))
    {
        Some(kind) => kind,
        None if kinds().all(|it| it == io::ErrorKind::ConnectionRefused) => {
            io::ErrorKind::ConnectionRefused
        }
        None => io::ErrorKind::Other,
    };
    io::Error::new(kind, reasons.join("; "))
}

#[cfg(test)]
#[cfg(not(annulet_sim))]
mod tests;
