//! The request with which a master tells the other Sentinel ports that it switches its clients.

use std::net::IpAddr;

use annulet_net::clock;
use annulet_resp::Error;
use serde::{Deserialize, Serialize};

use super::request::PeerRequest;
use crate::node::Node;

/// Tells a node that some Sentinel clients get new masters. Its Sentinel port then names no master to them until it has the new table.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AnnounceSwitch {
    pub(crate) addresses: Vec<IpAddr>,
    /// The last version of the table that has the old masters.
    pub(crate) base_version: u64,
    /// Whether the NameNode has stored the new masters already.
    pub(crate) is_stored: bool,
}

impl PeerRequest for AnnounceSwitch {
    const NAME: &'static str = "AnnounceSwitch";
    const MAY_WAIT: bool = false;
    type Response = ();

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        let Self { addresses, base_version, is_stored } = self;
        node.clients.sentinel_switches.announce(
            &addresses,
            base_version,
            is_stored,
            clock::boot_millis(),
        );
        Ok(())
    }
}
