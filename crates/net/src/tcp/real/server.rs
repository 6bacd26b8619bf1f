//! Open ports, and the operations on a connection that only a server needs.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::task::Poll;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

use crate::os;

/// Connections that may wait to be accepted; the kernel cuts it to net.core.somaxconn.
const BACKLOG_CONNECTIONS: i32 = 1024;
/// Unsent bytes that the kernel accepts on a connection with [`limit_unsent`].
const UNSENT_BYTES: u32 = 128 * 1024;

/// A port that is bound but not open yet: connections to it are refused.
#[derive(Debug)]
pub struct ReservedPort {
    /// One for each address of the host's name.
    sockets: Vec<Socket>,
    address: String,
}

/// Binds the port of `address` ("host:port") without opening it, on every local address of the host's name: `localhost`
/// is usually `::1` and `127.0.0.1`.
///
/// # Errors
/// Names the address and the possible reason when the port cannot be bound.
pub fn reserve(address: &str) -> io::Result<ReservedPort> {
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(address)
        .map_err(|error| listen_error(address, &error))?;
    reserve_all(address, resolved.collect())
}

/// Binds each of the addresses to which `address` resolves.
fn reserve_all(address: &str, mut resolved: Vec<SocketAddr>) -> io::Result<ReservedPort> {
    resolved.sort_by_key(SocketAddr::is_ipv6);
    resolved.dedup();
    let mut sockets = Vec::new();
    let mut missing = io::Error::new(io::ErrorKind::NotFound, "no such host");
    for one in resolved {
        match bind(one) {
            Ok(socket) => sockets.push(socket),
            // The name may have addresses that this machine does not have, for example without IPv6.
            Err(error) if is_unavailable(&error) => missing = error,
            Err(error) => return Err(listen_error(address, &error)),
        }
        if one.port() == 0 {
            break;
        }
    }
    match sockets.is_empty() {
        true => Err(listen_error(address, &missing)),
        false => Ok(ReservedPort { sockets, address: address.to_owned() }),
    }
}

fn is_unavailable(error: &io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::ADDRNOTAVAIL, Errno::AFNOSUPPORT]
        .iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

impl ReservedPort {
    /// Opens the port. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Names the address and the possible reason when the port cannot be opened.
    pub fn listen(self) -> io::Result<TcpListener> {
        let Self { sockets, address } = self;
        let open = |socket: Socket| {
            socket.listen(BACKLOG_CONNECTIONS)?;
            tokio::net::TcpListener::from_std(socket.into())
        };
        let opened: io::Result<Vec<_>> = sockets.into_iter().map(open).collect();
        opened.map(TcpListener::new).map_err(|error| listen_error(&address, &error))
    }
}

/// Whether all addresses of `address` ("host:port") are loopback addresses.
///
/// # Errors
/// When the name has no address.
pub fn is_loopback(address: &str) -> io::Result<bool> {
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(address)
        .map_err(|error| listen_error(address, &error))?;
    Ok(resolved.into_iter().all(|address| address.ip().to_canonical().is_loopback()))
}

fn listen_error(address: &str, error: &io::Error) -> io::Error {
    let advice = match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that uses the port, or choose another port",
        io::ErrorKind::AddrNotAvailable => "use an address that this machine has",
        io::ErrorKind::PermissionDenied => "choose a port above 1023",
        _ => "check the address",
    };
    io::Error::new(error.kind(), format!("cannot listen on {address}: {error}; {advice}"))
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// An open port. It listens on all addresses of a name such as `localhost`.
#[derive(Debug)]
pub struct TcpListener(Vec<tokio::net::TcpListener>);

impl TcpListener {
    /// `listeners` must have at least one element.
    fn new(listeners: Vec<tokio::net::TcpListener>) -> Self {
        Self(listeners)
    }

    /// Returns the next connection on any of the addresses, and its peer.
    ///
    /// # Errors
    /// When the system has no file descriptor or memory for it.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| {
            let mut accepted = self.0.iter().map(|listener| listener.poll_accept(cx));
            accepted.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Returns the first address on which the listener is open.
    ///
    /// # Errors
    /// When the system does not know it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self.0.first() {
            Some(listener) => listener.local_addr(),
            None => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

/// Limits the unsent bytes in the kernel, so that later data is sent soon.
///
/// # Errors
/// When the connection is already broken.
pub fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    os::limit_unsent(&socket2::SockRef::from(stream), UNSENT_BYTES)
}

/// Waits until the kernel has sent everything that was written to a connection that is about to be closed. On other
/// systems than Linux it waits only until the connection is writable.
///
/// # Errors
/// When the connection is broken, or the process may open no more files.
pub fn all_sent(stream: &TcpStream) -> impl Future<Output = io::Result<()>> + use<> {
    // A second descriptor, because the runtime remembers that the first one was writable.
    let socket = stream.as_fd().try_clone_to_owned().map(Socket::from);
    async move {
        let socket = socket?;
        os::limit_unsent(&socket, 1)?;
        TcpStream::from_std(socket.into())?.writable().await
    }
}

/// Returns the connection's file descriptor.
pub fn descriptor(stream: &TcpStream) -> i32 {
    stream.as_raw_fd()
}

#[cfg(test)]
mod tests {
    use super::*;

    // Other systems have only one IPv4 loopback address.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_name_is_bound_on_each_of_its_addresses_that_the_machine_has() {
        // This listener keeps other tests off the port.
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = holder.local_addr().unwrap().port();
        let resolved =
            [[192, 0, 2, 1], [127, 0, 9, 1], [127, 0, 9, 2]].map(|ip| SocketAddr::from((ip, port)));
        let _listener = reserve_all("name", resolved.to_vec()).unwrap().listen().unwrap();
        for address in &resolved[1..] {
            std::net::TcpStream::connect(address).unwrap();
        }
    }
}
