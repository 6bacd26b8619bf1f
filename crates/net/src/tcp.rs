//! TCP listeners and connections with the options that annulet needs.
//!
//! They are those of the operating system or of the simulated network. The simulator is built with `--cfg annulet_sim`,
//! which no dependency can enable by accident, as it could a feature.

#[cfg(not(annulet_sim))]
mod real;
#[cfg(annulet_sim)]
mod sim;

#[cfg(not(annulet_sim))]
use self::real as system;
#[cfg(annulet_sim)]
use self::sim as system;

pub(crate) use self::system::try_write;
pub use self::system::{DetachedTcpStream, TcpStream, tune};
#[cfg(feature = "server")]
pub use self::system::{
    ReservedPort, TcpListener, all_sent, descriptor, is_loopback, limit_unsent, reserve,
};

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Whether a host or the host of `host:port` is a loopback name: `localhost`, `127.0.0.1`, `[::1]`.
pub fn names_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let bare = host.trim_matches(['[', ']']);
    bare.eq_ignore_ascii_case("localhost")
        || bare.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Returns the host of a socket's address as it stands in `host:port`, or `None` for an error or a loopback address.
pub fn routable_host(address: io::Result<std::net::SocketAddr>) -> Option<String> {
    match Some(address.ok()?.ip().to_canonical()).filter(|ip| !ip.is_loopback())? {
        std::net::IpAddr::V4(ip) => Some(ip.to_string()),
        std::net::IpAddr::V6(ip) => Some(format!("[{ip}]")),
    }
}

/// Listens on `address` ("host:port"). Must be called inside a tokio runtime.
///
/// # Errors
/// Names the address and the possible reason when the port cannot be opened.
#[cfg(feature = "server")]
pub fn listen(address: &str) -> io::Result<TcpListener> {
    reserve(address)?.listen()
}

/// Returns the IP addresses of `address` ("host:port"): at least one.
///
/// # Errors
/// When the host is unknown.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let resolved: Vec<SocketAddr> = system::lookup_host(address).await?.collect();
    match resolved.is_empty() {
        true => Err(io::Error::new(io::ErrorKind::NotFound, format!("{address}: no such host"))),
        false => Ok(resolved),
    }
}

/// Returns the IP addresses of a host from the operating system, or none if the host is unknown. Blocks.
pub fn ip_addresses(host: &str) -> Vec<std::net::IpAddr> {
    let resolved = std::net::ToSocketAddrs::to_socket_addrs(&(host, 0));
    resolved.into_iter().flatten().map(|it| it.ip()).collect()
}

/// Connects to `address` ("host:port") within `timeout`.
///
/// # Errors
/// The error of the last address; `TimedOut` after `timeout`.
pub async fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let attempt = async {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for resolved in resolve(address).await? {
            match TcpStream::connect(resolved).await {
                Ok(stream) => return tune(&stream).map(|()| stream),
                Err(error) => last = error,
            }
        }
        Err(last)
    };
    match tokio::time::timeout(timeout, attempt).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{address}: no connection within {timeout:?}"),
        )),
    }
}
