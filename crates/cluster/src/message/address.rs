//! Facts about the addresses that nodes announce.

use std::net::IpAddr;

/// Whether `host:port` is a loopback address; `None` for a name that would have to be resolved.
pub(crate) fn is_loopback(address: &str) -> Option<bool> {
    let (host, _) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    if host == "localhost" { Some(true) } else { Some(ip.ok()?.to_canonical().is_loopback()) }
}
