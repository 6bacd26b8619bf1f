//! A small blocking client for RESP2 and RESP3, independent of the product's own, so that the two do not share errors.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use annulet_net::secret::{ClientHandshake, default_file};
use rustls::{ClientConfig, ClientConnection};
use socket2::{Domain, Socket, Type};

use super::tls;

/// Time-out for a reply.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// One reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Value>),
    /// Keys and values, alternating.
    Map(Vec<Value>),
    Set(Vec<Value>),
    Push(Vec<Value>),
    /// The text of the number.
    Double(String),
    Boolean(bool),
    /// The text with its format of three letters.
    Verbatim(String),
}

impl Value {
    pub(crate) fn ok() -> Self {
        Self::Simple("OK".to_owned())
    }

    pub(crate) fn error(text: &str) -> Self {
        Self::Error(text.to_owned())
    }

    pub(crate) fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(bytes.as_ref().to_vec())
    }

    #[track_caller]
    pub(crate) fn integer(&self) -> i64 {
        match self {
            Self::Integer(number) => *number,
            other => panic!("not an integer: {other:?}"),
        }
    }

    /// Whether the reply is the error for keys in several slots.
    pub(crate) fn is_crossing(&self) -> bool {
        let begin = "CROSSSLOT Keys in request don't hash to the same slot.";
        matches!(self, Self::Error(text) if text.starts_with(begin))
    }

    /// Returns the text of any value that has one.
    #[track_caller]
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Simple(text) | Self::Error(text) | Self::Verbatim(text) => text.clone(),
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => panic!("not a text: {other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn items(self) -> Vec<Value> {
        match self {
            Self::Array(items) | Self::Set(items) | Self::Push(items) => items,
            other => panic!("not a list: {other:?}"),
        }
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }
}

/// Encodes a request.
pub(crate) fn request<A: AsRef<[u8]>>(arguments: &[A]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        let argument = argument.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// A port of this machine, and the database to select there. A plain port number means database 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Endpoint {
    pub(crate) port: u16,
    pub(crate) database: u8,
}

impl From<u16> for Endpoint {
    fn from(port: u16) -> Self {
        Self { port, database: 0 }
    }
}

/// Returns the endpoint of database 1, which is unsharded by default.
pub(crate) fn unsharded(port: u16) -> Endpoint {
    Endpoint { port, database: 1 }
}

/// Returns the endpoints of a sharded and an unsharded database, under the default modes.
pub(crate) fn both_modes(port: u16) -> [Endpoint; 2] {
    [port.into(), unsharded(port)]
}

/// A connection.
pub(crate) struct Client {
    stream: BufReader<Transport>,
}

/// A socket with or without TLS. The handshake happens at the first read or write.
struct Transport {
    socket: TcpStream,
    tls: Option<ClientConnection>,
}

impl Read for Transport {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(bytes),
            None => self.socket.read(bytes),
        }
    }
}

impl Client {
    /// Connects to a port of this machine, and selects the endpoint's database. Sends nothing for database 0.
    ///
    /// # Panics
    /// When the port is closed, or SELECT fails.
    pub(crate) fn connect(endpoint: impl Into<Endpoint>) -> Self {
        let Endpoint { port, database } = endpoint.into();
        let mut client =
            Self::try_connect(port).unwrap_or_else(|error| panic!("connecting to {port}: {error}"));
        if database != 0 {
            client.select(database);
        }
        client
    }

    /// Selects a database, and checks the reply.
    #[track_caller]
    pub(crate) fn select(&mut self, database: u8) {
        assert_eq!(self.call(&["SELECT", &database.to_string()]), Value::ok());
    }

    pub(crate) fn try_connect(port: u16) -> io::Result<Self> {
        Self::over(TcpStream::connect(("127.0.0.1", port))?, tls::client_config(port))
    }

    /// Connects to a port of this machine with this configuration of TLS, or without TLS.
    pub(crate) fn connect_with(port: u16, tls: Option<Arc<ClientConfig>>) -> Self {
        let client = TcpStream::connect(("127.0.0.1", port)).and_then(|it| Self::over(it, tls));
        client.unwrap_or_else(|error| panic!("connecting to {port}: {error}"))
    }

    /// Connects to any address.
    pub(crate) fn connect_to(address: SocketAddr) -> Self {
        Self::connect_to_with(address, None)
    }

    /// Connects to any address with this configuration of TLS, or without TLS.
    pub(crate) fn connect_to_with(address: SocketAddr, tls: Option<Arc<ClientConfig>>) -> Self {
        let client = TcpStream::connect(address).and_then(|it| Self::over(it, tls));
        client.unwrap_or_else(|error| panic!("connecting to {address}: {error}"))
    }

    /// Connects to a port of this machine from another loopback address.
    pub(crate) fn connect_from(source: Ipv4Addr, port: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
        Self::over(socket.into(), tls::client_config(port))
    }

    fn over(stream: TcpStream, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let name = Ipv4Addr::LOCALHOST.into();
        let tls = tls.map(|config| ClientConnection::new(config, name).expect("a TLS client"));
        Ok(Self { stream: BufReader::with_capacity(1 << 16, Transport { socket: stream, tls }) })
    }

    /// Connects and selects RESP3.
    pub(crate) fn connect_resp3(port: u16) -> Self {
        let mut client = Self::connect(port);
        let hello = client.call(&["HELLO", "3"]);
        assert!(matches!(hello, Value::Map(_)), "HELLO 3 answered {hello:?}");
        client
    }

    /// Sends one request and reads its reply.
    ///
    /// # Panics
    /// When the connection breaks.
    #[track_caller]
    pub(crate) fn call<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> Value {
        match self.try_call(arguments) {
            Ok(reply) => reply,
            Err(error) => {
                let request = request(arguments);
                panic!("{}: {error}", request[..request.len().min(500)].escape_ascii())
            }
        }
    }

    pub(crate) fn try_call<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> io::Result<Value> {
        self.send(&request(arguments))?;
        self.read()
    }

    /// Sends all requests before it reads the first reply.
    #[track_caller]
    pub(crate) fn pipeline<A: AsRef<[u8]>>(&mut self, requests: &[Vec<A>]) -> Vec<Value> {
        let bytes: Vec<u8> = requests.iter().flat_map(|arguments| request(arguments)).collect();
        self.send(&bytes).expect("a connection to send on");
        requests.iter().map(|_| self.read().expect("a reply")).collect()
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Transport { socket, tls } = self.stream.get_mut();
        let Some(tls) = tls else { return socket.write_all(bytes) };
        let mut stream = rustls::Stream::new(tls, socket);
        stream.write_all(bytes).and_then(|()| stream.flush())
    }

    /// Proves the default cluster secret under this identity, as a node does.
    #[track_caller]
    pub(crate) fn prove(mut self, identity: &str) -> Self {
        let secret = default_file::load().expect("a usable file").expect("a server has created it");
        let mut caller = ClientHandshake::new(secret, identity);
        let answer = self.call(&caller.challenge()).items();
        let nonce = answer[1].text();
        let proof = caller.prove(&[b"CHALLENGE", nonce.as_bytes()]).expect("a challenge");
        assert_eq!(self.call(&proof).items()[0], Value::bulk("PROVED"));
        self
    }

    /// Returns the socket, for unusual uses.
    pub(crate) fn socket(&self) -> &TcpStream {
        &self.stream.get_ref().socket
    }

    /// Reads one reply or push message.
    pub(crate) fn read(&mut self) -> io::Result<Value> {
        let line = self.line()?;
        let (kind, rest) = line.split_at_checked(1).ok_or_else(|| garbage("an empty line"))?;
        Ok(match kind {
            "+" => Value::Simple(rest.to_owned()),
            "-" => Value::Error(rest.to_owned()),
            ":" => Value::Integer(number(rest)?),
            "," => Value::Double(rest.to_owned()),
            "#" => Value::Boolean(rest == "t"),
            "_" => Value::Null,
            "$" => self.bulk(rest)?.map_or(Value::Null, Value::Bulk),
            "=" => {
                let text = self.bulk(rest)?.ok_or_else(|| garbage("a verbatim null"))?;
                Value::Verbatim(String::from_utf8_lossy(&text).into_owned())
            }
            "*" if rest == "-1" => Value::Null,
            "*" => Value::Array(self.list(number(rest)?)?),
            "~" => Value::Set(self.list(number(rest)?)?),
            ">" => Value::Push(self.list(number(rest)?)?),
            "%" => Value::Map(self.list(2 * number(rest)?)?),
            _ => return Err(garbage(&line)),
        })
    }

    fn list(&mut self, length: i64) -> io::Result<Vec<Value>> {
        (0..length).map(|_| self.read()).collect()
    }

    fn bulk(&mut self, length: &str) -> io::Result<Option<Vec<u8>>> {
        let Ok(length) = usize::try_from(number(length)?) else { return Ok(None) };
        let mut bytes = vec![0; length + 2];
        self.stream.read_exact(&mut bytes)?;
        if !bytes.ends_with(b"\r\n") {
            return Err(garbage("a bulk string without its end"));
        }
        bytes.truncate(length);
        Ok(Some(bytes))
    }

    /// Reads one line, without its end.
    pub(crate) fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line)?;
        match line.strip_suffix(b"\r\n") {
            Some(line) => Ok(String::from_utf8_lossy(line).into_owned()),
            None if line.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
            None => Err(garbage("a line without its end")),
        }
    }
}

fn number(text: &str) -> io::Result<i64> {
    text.parse().map_err(|_| garbage(text))
}

fn garbage(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not RESP: {what}"))
}
