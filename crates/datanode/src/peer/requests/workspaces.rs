//! The request by which a slow interactive transaction keeps its workspaces.

use annulet_resp::Error;
use annulet_store::TransactionId;
use serde::{Deserialize, Serialize};

use super::request::PeerRequest;
use crate::node::Node;
use crate::state::slots::transactions::Renewal;

/// Tells a node that an attempt is still running. It needs no slot, so a busy one cannot delay it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RenewWorkspaces {
    pub(crate) origin: u64,
    pub(crate) number: u64,
    pub(crate) renewal: Renewal,
}

impl PeerRequest for RenewWorkspaces {
    const NAME: &'static str = "RenewWorkspaces";
    type Response = ();

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        let Self { origin, number, renewal } = self;
        node.slots.transactions.renew(TransactionId { origin, number }, renewal);
        Ok(())
    }
}
