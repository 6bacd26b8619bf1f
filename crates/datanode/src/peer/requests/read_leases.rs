//! The requests that acquire, renew and recall the read leases of the [near cache](crate::state::near_cache).
//!
//! None of them expires. A late one at worst registers a lease that its holder no longer uses.

use annulet_cluster::read_lease::ReadLeaseId;
use annulet_net::clock;
use annulet_resp::{Error, Version};
use annulet_store::Db;
use serde::{Deserialize, Serialize};

use super::codec;
use super::request::PeerRequest;
use crate::exec::call::{Call, RequestHead};
use crate::exec::read_leases;
use crate::gated::{Gated, Hold};
use crate::node::Node;
use crate::peer::link::wire::parse_request;
use crate::state::near_cache::{CachedReply, Renewal};
use crate::util::time_slice::TimeSlice;

/// Asks an owner for the replies to some reads, each with a lease. The response has `None` for a read that gets no lease.
#[derive(Serialize, Deserialize)]
pub(crate) struct AcquireLeases {
    /// The number that identifies the sender's process.
    pub(crate) holder: u64,
    pub(crate) reads: Vec<LeasedRead>,
}

/// A read whose reply is to be cached.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeasedRead {
    /// The number of the new lease.
    pub(crate) number: u64,
    #[serde(with = "codec::db")]
    pub(crate) db: Db,
    pub(crate) is_resp3: bool,
    /// The request in RESP.
    #[serde(with = "serde_bytes")]
    pub(crate) request: Box<[u8]>,
}

impl PeerRequest for AcquireLeases {
    const NAME: &'static str = "AcquireLeases";
    const MAY_WAIT: bool = true;
    type Response = Vec<Option<CachedReply>>;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(Self::Response),
    ) -> Result<Self::Response, Error> {
        let is_granting = read_leases::is_granting(node, self.holder);
        let mut hold = Hold::default();
        let mut grant = |read: &LeasedRead| {
            let args = parse_request(&read.request).filter(|_| is_granting)?;
            let spec = annulet_commands::resolve(args.as_args()).ok()?;
            let version = if read.is_resp3 { Version::Resp3 } else { Version::Resp2 };
            let db = node.memory.commands.databases.resolve(read.db);
            let call = RequestHead { spec, db, version }.call(args.as_args());
            let call = Call { waits_for_locks: false, ..call };
            read_leases::grant(
                node,
                ReadLeaseId { holder: self.holder, number: read.number },
                &call,
                version,
                &mut hold,
            )
        };
        let mut replies = Vec::new();
        let mut time_slice = TimeSlice::new();
        for read in &self.reads {
            replies.push(grant(read));
            time_slice.step().await;
        }
        Gated::new(replies, hold).open(&node.pubsub, &node.network, false).await
    }
}

/// Asks an owner to extend leases. The response has the numbers of those that were not extended.
#[derive(Serialize, Deserialize)]
pub(crate) struct RenewLeases {
    /// The number that identifies the sender's process.
    pub(crate) holder: u64,
    pub(crate) leases: Vec<Renewal>,
}

impl PeerRequest for RenewLeases {
    const NAME: &'static str = "RenewLeases";
    type Response = Vec<u64>;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(Self::Response),
    ) -> Result<Self::Response, Error> {
        let Self { holder, leases } = self;
        let is_granting = read_leases::is_granting(node, holder);
        let renew = |it: &Renewal| {
            is_granting
                && read_leases::renew(node, ReadLeaseId { holder, number: it.number }, it.hits)
        };
        Ok(leases.iter().filter(|it| !renew(it)).map(|it| it.number).collect())
    }
}

/// Makes a holder give up the leases with these numbers. The response says that no read will use them any more.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecallLeases(pub(crate) Vec<u64>);

impl PeerRequest for RecallLeases {
    const NAME: &'static str = "RecallLeases";
    type Response = ();

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        let now_ms = clock::boot_millis();
        self.0.iter().for_each(|number| node.network.near_cache.recall(*number, now_ms));
        Ok(())
    }
}
