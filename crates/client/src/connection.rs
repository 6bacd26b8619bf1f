//! A single connection: sends requests, and receives replies and messages of subscriptions.

mod duplex;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;
use std::{fmt, io};

use annulet_net::Stream;
use annulet_net::leader::is_host_and_port;
use annulet_net::secret::{CLIENT_IDENTITY, ClientHandshake, HandshakeError, Secret};
use annulet_net::tls::TlsContext;
use annulet_resp::write_request;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::reply::{BULK_BYTES_MAX, DecodeResult, ReplyDecoder};
use crate::{CallError, ReplyError, ServerError, Value};

/// The least capacity for a read.
const READ_BYTES: usize = 16 * 1024;
/// The buffer never grows by more than this ahead of the received bytes.
const READ_AHEAD_BYTES_MAX: usize = 1024 * 1024;
/// The largest number of messages that are kept while waiting for a reply; more end the connection.
const PENDING_PUSHES_MAX: usize = 1024;
/// The default timeout of a call.
const CALL_TIMEOUT_MS: u64 = 10_000;
/// The reason for refusing an address. No error repeats that address, because it may be a URL with a password.
const NOT_AN_ADDRESS: &str = "expected host:port, without a scheme, user or password";

/// A connection to any server that speaks RESP: a DataNode, the NameNode, Redis itself.
///
/// A call that fails halfway leaves an outstanding reply, so every error except [`CallError::Server`] makes the
/// connection unusable. So does dropping the future of a call.
pub struct Connection<S = Stream> {
    stream: S,
    decoder: ReplyDecoder,
    input: BytesMut,
    output: BytesMut,
    pushes: VecDeque<Value>,
    call_timeout: Duration,
    usable: bool,
}

impl Connection {
    /// Connects to `address` ("host:port") within `timeout`, without TLS.
    ///
    /// # Errors
    /// When no connection can be opened in that time.
    pub async fn connect(address: &str, timeout: Duration) -> io::Result<Self> {
        Self::connect_with(address, &TlsContext::default(), timeout).await
    }

    /// Connects to `address` ("host:port") and performs the handshake of `tls`, each within `timeout`.
    ///
    /// # Errors
    /// When no connection can be opened in that time; `PermissionDenied` when the TLS handshake fails.
    pub async fn connect_with(
        address: &str,
        tls: &TlsContext,
        timeout: Duration,
    ) -> io::Result<Self> {
        if !is_host_and_port(address) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, NOT_AN_ADDRESS));
        }
        tls.connect(address, timeout).await.map(Self::over)
    }
}

impl<S> Connection<S> {
    /// Returns the stream, for other uses. There must be no outstanding reply.
    pub(crate) fn into_stream(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Uses a stream that is already open.
    pub fn over(stream: S) -> Self {
        Self {
            stream,
            decoder: ReplyDecoder::default(),
            input: BytesMut::new(),
            output: BytesMut::new(),
            pushes: VecDeque::new(),
            call_timeout: Duration::from_millis(CALL_TIMEOUT_MS),
            usable: true,
        }
    }

    /// Sets the timeout for replies (10 s by default).
    #[must_use]
    pub fn with_call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    /// Sends one request and waits for its reply. Messages that arrive meanwhile are kept for [`Self::next_push`].
    ///
    /// # Errors
    /// See [`CallError`]; after any but `Server` the connection is unusable.
    pub async fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Value, CallError> {
        self.exchange(args, |_| false).await
    }

    /// Sends requests together, and returns their replies in order. An error reply is a [`Value::Error`]. The timeout counts for
    /// all together. Not for connections with subscriptions.
    ///
    /// # Errors
    /// See [`CallError`]; the connection is then unusable, and any of the requests may have run.
    pub async fn pipeline<A: AsRef<[u8]>>(
        &mut self,
        requests: &[Vec<A>],
    ) -> Result<Vec<Value>, CallError> {
        if !std::mem::take(&mut self.usable) {
            return Err(CallError::Unusable);
        }
        for args in requests {
            write_request(&mut self.output, args.iter().map(AsRef::as_ref));
        }
        // A server may stop reading until its replies are read.
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let send = async {
            writer.write_all_buf(&mut self.output).await?;
            Ok::<_, CallError>(writer.flush().await?)
        };
        let receive = async {
            let mut replies = Vec::with_capacity(requests.len());
            for args in requests {
                replies.push(
                    match read_value(&mut reader, &mut self.decoder, &mut self.input).await? {
                        Value::Error(error) => Value::Error(without_password(error, args)),
                        value => value,
                    },
                );
            }
            Ok(replies)
        };
        let both =
            tokio::time::timeout(self.call_timeout, async { tokio::try_join!(send, receive) });
        let ((), replies) = both.await.map_err(|_| CallError::TimedOut(self.call_timeout))??;
        self.usable = true;
        Ok(replies)
    }

    /// Subscribes to `channel`; its messages come from [`Self::next_push`].
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn subscribe(&mut self, channel: &str) -> Result<(), CallError> {
        // The confirmation is a reply in RESP2 and a push in RESP3.
        self.exchange(&["SUBSCRIBE", channel], |value| value.is_subscription_change("subscribe"))
            .await
            .map(drop)
    }

    /// Waits for the next out-of-band message, without a timeout: of a subscription in either protocol version, or a
    /// push of RESP3. Cancel safe.
    ///
    /// # Errors
    /// When the connection breaks; see [`CallError`].
    pub async fn next_push(&mut self) -> Result<Value, CallError> {
        if let Some(push) = self.pushes.pop_front() {
            return Ok(push);
        }
        if !self.usable {
            return Err(CallError::Unusable);
        }
        let result = match self.read_value().await {
            Ok(Value::Error(error)) => return Err(CallError::Server(error)),
            Ok(value) if value.as_elements().is_some() => return Ok(value),
            Ok(_) => Err(ReplyError::Unexpected.into()),
            Err(error) => Err(error),
        };
        self.usable = false;
        result
    }

    /// Proves the cluster secret to a process of the cluster, and checks that the process knows it. Must be called
    /// before anything else.
    ///
    /// # Errors
    /// See [`CallError`]; a [`CallError::Server`] with the code `REFUSED` when one side does not know the secret. The
    /// connection is then unusable.
    pub async fn prove(&mut self, secret: &Secret) -> Result<(), CallError> {
        let refused = |reason: HandshakeError| {
            CallError::Server(ServerError {
                code: "REFUSED".to_owned(),
                message: reason.to_string(),
            })
        };
        let mut caller = ClientHandshake::new(secret.clone(), CLIENT_IDENTITY);
        let answer = self.call(&caller.challenge()).await?;
        let proof = caller.prove(&words(&answer)).map_err(refused)?;
        let answer = self.call(&proof).await?;
        caller.check(&words(&answer)).map_err(refused)
    }

    async fn exchange<A: AsRef<[u8]>>(
        &mut self,
        args: &[A],
        is_answer: impl Fn(&Value) -> bool,
    ) -> Result<Value, CallError> {
        if !std::mem::take(&mut self.usable) {
            return Err(CallError::Unusable);
        }
        let timeout = self.call_timeout;
        let answer = tokio::time::timeout(timeout, async {
            self.send(args).await?;
            self.read_answer(is_answer).await
        });
        let answer = answer.await.map_err(|_| CallError::TimedOut(timeout))??;
        self.usable = true;
        match answer {
            Value::Error(error) => Err(CallError::Server(without_password(error, args))),
            value => Ok(value),
        }
    }

    async fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<(), CallError> {
        if args.iter().any(|arg| arg.as_ref().len() > BULK_BYTES_MAX) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "an argument of more than 512 MB",
            )
            .into());
        }
        write_request(&mut self.output, args.iter().map(AsRef::as_ref));
        self.stream.write_all_buf(&mut self.output).await?;
        Ok(self.stream.flush().await?)
    }

    /// Reads up to the answer; pushes before it are kept.
    async fn read_answer(
        &mut self,
        is_answer: impl Fn(&Value) -> bool,
    ) -> Result<Value, CallError> {
        loop {
            let value = self.read_value().await?;
            let is_push = matches!(value, Value::Push(_)) || value.as_message().is_some();
            if !is_push || is_answer(&value) {
                return Ok(value);
            }
            if self.pushes.len() == PENDING_PUSHES_MAX {
                return Err(ReplyError::Unexpected.into());
            }
            self.pushes.push_back(value);
        }
    }

    async fn read_value(&mut self) -> Result<Value, CallError> {
        read_value(&mut self.stream, &mut self.decoder, &mut self.input).await
    }
}

/// Replaces the text of an error reply to AUTH or HELLO if it may repeat the password. For example, a server quotes the arguments
/// of a command that it does not know.
fn without_password<A: AsRef<[u8]>>(mut error: ServerError, request: &[A]) -> ServerError {
    let is = |word: &A, name: &str| word.as_ref().eq_ignore_ascii_case(name.as_bytes());
    let password = match request {
        [name, .., password] if is(name, "AUTH") => Some(password),
        [name, rest @ ..] if is(name, "HELLO") => {
            rest.windows(3).find(|words| is(&words[0], "AUTH")).map(|words| &words[2])
        }
        _ => None,
    };
    let Some(password) = password else { return error };
    // A quoted password may be shortened or escaped, so any quotation counts.
    if error.message.contains(['\'', '"', '`'])
        || error.message.contains(&*String::from_utf8_lossy(password.as_ref()))
    {
        error.message = match error.is_unknown_command() {
            true => format!("unknown command '{}'", request[0].as_ref().escape_ascii()),
            false => "the server refused the credentials".to_owned(),
        };
    }
    error
}

/// Reads from `stream` until `input` holds a reply, and takes it out.
async fn read_value(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut ReplyDecoder,
    input: &mut BytesMut,
) -> Result<Value, CallError> {
    loop {
        match decoder.decode(input)? {
            DecodeResult::Reply(value) => return Ok(value),
            DecodeResult::Incomplete { missing_bytes_min } => {
                input.reserve(missing_bytes_min.clamp(READ_BYTES, READ_AHEAD_BYTES_MAX));
                if stream.read_buf(input).await? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
            }
        }
    }
}

impl<S: fmt::Debug> fmt::Debug for Connection<S> {
    /// Shows the stream and the state only; the content of the buffers may be private.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("stream", &self.stream)
            .field("usable", &self.usable)
            .finish_non_exhaustive()
    }
}

/// Returns the words of a frame; none if the value is not a frame.
fn words(value: &Value) -> Vec<&[u8]> {
    let elements = value.as_elements().unwrap_or_default();
    elements.iter().map(|element| element.as_bytes().unwrap_or_default()).collect()
}
