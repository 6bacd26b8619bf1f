//! Requests for commands that concern the keys of all nodes, such as KEYS, FLUSHALL, SCAN and INFO.

use annulet_commands::{PartialResult, Run, ScanArgs, ScanPage, resolve};
use annulet_resp::{Error, OwnedArgs, Version};
use annulet_ring::{Slot, SlotSet};
use annulet_store::{Db, WatchToken};
use serde::{Deserialize, Serialize};

use super::codec;
use super::request::PeerRequest;
use crate::exec::call::{OwnedCall, RequestHead};
use crate::exec::gather::{PartialGather, gather_local};
use crate::exec::mode_switch::{apply_copy, copy_watcher};
use crate::exec::scan::scan_local;
use crate::memory::database_sizes::UnshardedDbSizes;
use crate::node::Node;

/// Asks a node to run a command such as KEYS or FLUSHALL on the given slots. The receiving node skips the slots that it does not
/// serve.
#[derive(Serialize, Deserialize)]
pub(crate) struct Gather {
    #[serde(with = "codec::db")]
    pub(crate) db: Db,
    /// The version of the cluster topology that the sending node used to find the owner of the slots. The receiving node skips slots
    /// that it has acquired since that version.
    pub(crate) topology: u64,
    pub(crate) slots: SlotSet,
    /// If set, KEYS and DBSIZE cover only the keys of these hash slots.
    pub(crate) hash_slots: Option<SlotSet>,
    /// The most bytes of key names for which the sending node has room. It applies only to KEYS.
    pub(crate) key_list_bytes_max: u64,
    #[serde(with = "codec::command")]
    pub(crate) command: OwnedArgs,
}

/// A node's partial result for a command such as KEYS that runs on many slots (a [`Gather`] request). If the command takes long, the
/// node sends a part about every 500 ms.
#[derive(Serialize, Deserialize)]
pub(crate) struct GatherPart {
    /// The slots on which the command has run since the previous part.
    pub(crate) done: SlotSet,
    /// The combined result of the command on the slots in `done`.
    pub(crate) result: PartialResult,
}

impl From<PartialGather> for GatherPart {
    fn from(part: PartialGather) -> Self {
        Self { done: part.done, result: part.gather }
    }
}

impl PeerRequest for Gather {
    const NAME: &'static str = "Gather";
    const MAY_WAIT: bool = true;
    type Response = GatherPart;

    fn expires(&self) -> bool {
        resolve(self.command.as_args()).is_ok_and(|spec| spec.is_write())
    }

    async fn handle(
        self,
        node: &Node,
        mut send_part: impl FnMut(GatherPart),
    ) -> Result<GatherPart, Error> {
        let spec = resolve(self.command.as_args())?;
        let Run::Slots { .. } = spec.run else { return Err(wrong_command()) };
        let db = node.memory.commands.databases.resolve(self.db);
        let head = RequestHead { spec, db, version: Version::Resp2 };
        let call = OwnedCall { routed_by: self.topology, ..OwnedCall::new(head, self.command) };
        let bytes_max = self.key_list_bytes_max.min(node.memory.budget.key_list_bytes_max(1));
        let progress = |part: PartialGather| send_part(part.into());
        let hash_slots = self.hash_slots.as_ref();
        Ok(gather_local(node, &call.call(), &self.slots, hash_slots, bytes_max, progress)
            .await?
            .into())
    }
}

/// Asks a node to continue a SCAN. The receiving node begins at the slot that the cursor points to, and goes on while it serves the
/// following slots.
///
/// The cursor in the response shows where the receiving node has stopped. An unchanged cursor means that it does not serve the first
/// slot now.
#[derive(Serialize, Deserialize)]
pub(crate) struct Scan {
    #[serde(with = "codec::db")]
    pub(crate) db: Db,
    /// The last slot that the receiving node may scan.
    pub(crate) last: Slot,
    /// A SCAN command that has the current cursor and the remaining COUNT.
    #[serde(with = "codec::command")]
    pub(crate) command: OwnedArgs,
}

impl PeerRequest for Scan {
    const NAME: &'static str = "Scan";
    const MAY_WAIT: bool = true;
    type Response = ScanPage;

    async fn handle(self, node: &Node, _: impl FnMut(ScanPage)) -> Result<ScanPage, Error> {
        let args = self.command.as_args();
        let spec = resolve(args)?;
        let Run::Scan = spec.run else { return Err(wrong_command()) };
        let scan = ScanArgs::parse(args)?;
        let mut page = ScanPage::at(scan.cursor);
        let db = node.memory.commands.databases.resolve(self.db);
        let call = RequestHead { spec, db, version: Version::Resp2 }.call(args);
        scan_local(node, &call, &scan, self.last, &mut page).await?;
        Ok(page)
    }
}

/// Asks a node for the key counts of its unsharded databases, which are the databases that are stored whole on one node. INFO sends
/// this request.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountDatabases;

impl PeerRequest for CountDatabases {
    const NAME: &'static str = "CountDatabases";
    type Response = UnshardedDbSizes;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(UnshardedDbSizes),
    ) -> Result<UnshardedDbSizes, Error> {
        let mut counts = UnshardedDbSizes::default();
        counts.count_local(&node.memory);
        Ok(counts)
    }
}

/// Gives a node the next part of the copy that a switch makes. The response means that the node and its replicas have applied that part.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ApplyCopy {
    pub(crate) attempt: u64,
    /// Encoded effects on keys of the receiving node.
    #[serde(with = "serde_bytes")]
    pub(crate) effects: Vec<u8>,
    /// Watched keys of the receiving node, each with the two numbers of a [`WatchToken`].
    pub(crate) watchers: Vec<(Vec<u8>, u64, u64)>,
}

impl PeerRequest for ApplyCopy {
    const NAME: &'static str = "ApplyCopy";
    const MAY_WAIT: bool = true;
    type Response = ();

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        apply_copy(node, self.attempt, &self.effects).await?;
        for (key, origin, number) in self.watchers {
            copy_watcher(node, self.attempt, &key, WatchToken { node: origin, number }).await?;
        }
        Ok(())
    }
}

fn wrong_command() -> Error {
    Error::Other("ERR unexpected request from another node".to_owned())
}
