//! A minimal client that is independent of the library: it sends pipelines over one connection and checks every byte.

use std::time::Duration;
use std::{fmt, io};

use annulet_net::tcp::{self, TcpStream};
use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::world::{NAMENODES, SECRET};

use crate::history::{Outcome, Reply};

/// Timeout for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);
/// Timeout for a reply: a server answers within 5 s.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);

/// The reply of a server. The maps and sets of RESP3 become arrays, and its verbatim strings become bulk strings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RawReply {
    Simple(String),
    Error(String),
    Integer(i64),
    Null,
    Bulk(Vec<u8>),
    Array(Vec<RawReply>),
    Push(Vec<RawReply>),
}

/// One connection.
pub(crate) struct RawClient {
    address: String,
    stream: TcpStream,
    input: BytesMut,
    /// Whether the next reply is that to AUTH, which the caller does not see.
    awaits_auth: bool,
}

impl RawClient {
    /// Connects to a port. A NameNode is sent the cluster secret, without waiting for its reply: the NameNode may be paused.
    pub(crate) async fn connect(address: &str) -> Result<Self, String> {
        let stream = tcp::connect(address, CONNECT_TIMEOUT).await.map_err(|e| e.to_string())?;
        let awaits_auth = NAMENODES.iter().any(|it| it.address() == address);
        let mut client =
            Self { address: address.to_owned(), stream, input: BytesMut::new(), awaits_auth };
        if awaits_auth {
            client.send(&[vec!["AUTH".to_owned(), SECRET.to_owned()]]).await?;
        }
        Ok(client)
    }

    /// Returns the name of the server's host.
    pub(crate) fn host(&self) -> &str {
        self.address.split(':').next().unwrap_or_default()
    }

    /// Sends requests in one write.
    pub(crate) async fn send(&mut self, requests: &[Vec<String>]) -> Result<(), String> {
        let mut out = String::new();
        for request in requests {
            out.push_str(&format!("*{}\r\n", request.len()));
            for arg in request {
                out.push_str(&format!("${}\r\n{arg}\r\n", arg.len()));
            }
        }
        self.stream.write_all(out.as_bytes()).await.map_err(|error| error.to_string())
    }

    /// Returns the next reply.
    pub(crate) async fn receive(&mut self) -> Result<RawReply, String> {
        let answer = tokio::time::timeout(REPLY_TIMEOUT, self.receive_without_timeout()).await;
        answer.map_err(|_| "no reply".to_owned())?.map_err(|error| error.to_string())
    }

    /// Returns the next reply, however long it takes. Dropping the future loses no bytes.
    ///
    /// # Errors
    /// `UnexpectedEof` when the server has closed the connection, and `InvalidData` for bytes that are not RESP.
    pub(crate) async fn receive_without_timeout(&mut self) -> io::Result<RawReply> {
        loop {
            let parsed = parse(&self.input);
            let parsed = parsed.map_err(|it| io::Error::new(io::ErrorKind::InvalidData, it))?;
            if let Some((answer, length)) = parsed {
                self.input.advance(length);
                if std::mem::take(&mut self.awaits_auth) {
                    continue;
                }
                return Ok(answer);
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed"));
            }
        }
    }

    /// Sends one request and returns its reply.
    pub(crate) async fn call(&mut self, request: &[&str]) -> Result<RawReply, String> {
        self.send(&[request.iter().map(|arg| (*arg).to_owned()).collect()]).await?;
        self.receive().await
    }
}

impl RawReply {
    /// Returns the text of a value: the string, or all elements of a list without anything between them.
    pub(crate) fn text(&self) -> Option<String> {
        match self {
            Self::Bulk(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
            Self::Array(elements) => elements.iter().map(Self::text).collect(),
            Self::Null => Some(String::new()),
            Self::Simple(_) | Self::Error(_) | Self::Integer(_) | Self::Push(_) => None,
        }
    }

    /// Converts the reply to the outcome of the request.
    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Self::Error(text) if text.starts_with("INDETERMINATE") => Outcome::Unknown(text),
            Self::Error(text) => Outcome::Refused(text),
            Self::Integer(number) => Outcome::Done(Reply::Integer(number)),
            Self::Null => Outcome::Done(Reply::Null),
            Self::Bulk(bytes) => Outcome::Done(Reply::Bytes(bytes)),
            Self::Simple(text) => Outcome::Done(Reply::Bytes(text.into_bytes())),
            Self::Array(_) | Self::Push(_) => Outcome::Unknown("an array".to_owned()),
        }
    }
}

impl fmt::Display for RawReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Simple(text) => write!(f, "+{text}"),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Null => f.write_str("null"),
            Self::Bulk(bytes) => write!(f, "{:?}", String::from_utf8_lossy(bytes)),
            Self::Push(elements) => write!(f, "push {}", Self::Array(elements.clone())),
            Self::Array(elements) => {
                let elements: Vec<String> = elements.iter().map(Self::to_string).collect();
                write!(f, "[{}]", elements.join(", "))
            }
        }
    }
}

/// Parses the reply at the start of `input`, and returns its length; `None` while it is incomplete.
fn parse(input: &[u8]) -> Result<Option<(RawReply, usize)>, String> {
    let Some(end) = input.windows(2).position(|pair| pair == b"\r\n") else { return Ok(None) };
    let line = String::from_utf8_lossy(&input[1..end]).into_owned();
    let number = || line.parse::<i64>().map_err(|_| format!("no number: {line:?}"));
    let start = end + 2;
    let answer = match input[0] {
        b'+' => RawReply::Simple(line),
        b'-' => RawReply::Error(line),
        b':' => RawReply::Integer(number()?),
        b'_' => RawReply::Null,
        b'$' | b'=' => {
            let Ok(length) = usize::try_from(number()?) else {
                return Ok(Some((RawReply::Null, start)));
            };
            if input.len() < start + length + 2 {
                return Ok(None);
            }
            let bulk = input[start..start + length].to_vec();
            return Ok(Some((RawReply::Bulk(bulk), start + length + 2)));
        }
        b'*' if line == "-1" => RawReply::Null,
        kind @ (b'*' | b'~' | b'%' | b'>') => {
            let count = if kind == b'%' { 2 * number()? } else { number()? };
            let mut elements = Vec::new();
            let mut at = start;
            for _ in 0..count {
                let Some((element, length)) = parse(&input[at..])? else { return Ok(None) };
                elements.push(element);
                at += length;
            }
            let list = if kind == b'>' { RawReply::Push } else { RawReply::Array };
            return Ok(Some((list(elements), at)));
        }
        other => return Err(format!("a reply that begins with {:?}", char::from(other))),
    };
    Ok(Some((answer, start)))
}
