//! Binds the ports of a node. Most follow from `listen`, so an error names the setting that chooses the port.

use std::io;

use annulet_commands::Mode;
use annulet_net::tcp::{self, ReservedPort, TcpListener};

use crate::config::ListenAddresses;

/// The ports of a node that has not registered yet, without those that are off.
pub(super) struct BoundPorts {
    pub(super) clients: Vec<ClientPort>,
    pub(super) peer: TcpListener,
    pub(super) drain: Option<TcpListener>,
    pub(super) metrics: Option<ReservedPort>,
    pub(super) sentinel: Option<ReservedPort>,
}

/// A port for clients, which refuses connections until it is opened.
pub(super) struct ClientPort {
    pub(super) mode: Mode,
    setting: &'static str,
    reserved: ReservedPort,
}

impl BoundPorts {
    /// Reserves the client ports, the metrics port and the Sentinel port, and opens the peer port and the drain port.
    ///
    /// # Errors
    /// When a port is in use, or its address is not one of this machine.
    pub(super) fn bind(ports: &ListenAddresses) -> io::Result<Self> {
        let reserve = |setting, address: &str| tcp::reserve(address).map_err(naming(setting));
        // Two processes can reserve the same port, but only one can listen on it. Nodes on different addresses of one
        // machine have the same drain port by default: the second one has to fail before it registers and is given keys.
        let open =
            |setting, address: &str| reserve(setting, address)?.listen().map_err(naming(setting));
        let mut clients = Vec::new();
        for (mode, setting, address) in [
            (Mode::Standalone, "listen", Some(&ports.client)),
            (Mode::Cluster, "cluster_listen", ports.cluster.as_ref()),
        ] {
            if let Some(address) = address {
                clients.push(ClientPort { mode, setting, reserved: reserve(setting, address)? });
            }
        }
        Ok(Self {
            clients,
            peer: open("peer_listen", &ports.peer)?,
            drain: ports.drain.as_ref().map(|it| open("drain_listen", it)).transpose()?,
            metrics: ports.metrics.as_ref().map(|it| reserve("metrics_listen", it)).transpose()?,
            sentinel: ports
                .sentinel
                .as_ref()
                .map(|it| reserve("sentinel_listen", it))
                .transpose()?,
        })
    }
}

impl ClientPort {
    /// Opens the port.
    ///
    /// # Errors
    /// When another process has opened it since it was reserved.
    pub(super) fn listen(self) -> io::Result<TcpListener> {
        self.reserved.listen().map_err(naming(self.setting))
    }
}

/// Returns a function that puts the name of a setting before the text of an error.
pub(super) fn naming(setting: &'static str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{setting}: {error}"))
}
