//! Makes Lua scripts known on every node.
//!
//! A client sends the text of a script once. Afterwards it sends only the SHA1, through any node and for any key. Three mechanisms
//! make that work:
//!
//! - SCRIPT LOAD and SCRIPT FLUSH are sent to all nodes before the client gets its reply.
//! - A node that joins [copies](sync) the loaded scripts of the other nodes. A migration also sends all scripts ahead of its slots.
//! - A node that still lacks a script [fetches](fetch) it from the other nodes before it answers `-NOSCRIPT`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_commands::{
    CachedScript, CommandTable, Group, KillOutcome, RunningFunction, Sha1, no_script,
};
use annulet_resp::{Error, OwnedArgs};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::codec;
use super::peers::Peers;
use super::request::PeerRequest;
use crate::exec::call::{NotRun, OwnedCall, Slots};
use crate::exec::offload;
use crate::node::Node;
use crate::state::slots::busy::KillScope;
use crate::state::stats::{CallReport, Completion};
use crate::state::workers::Worker;

/// One request to another node fetches at most this many Lua scripts.
const FETCHED_MAX: usize = 16;
/// A node lists its Lua scripts for another node in pages. A page ends when its script texts reach this many bytes.
const PAGE_BYTES: usize = 1024 * 1024;
/// If a node does not answer a request for its scripts, this node waits this long before it asks again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The source text of a Lua script, as it is sent between nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScriptText {
    /// True if SCRIPT LOAD added the script, and false if EVAL did. The script cache evicts only scripts that EVAL added.
    is_loaded: bool,
    #[serde(with = "serde_bytes")]
    text: Vec<u8>,
}

impl ScriptText {
    pub(crate) fn of(cached: &CachedScript) -> Self {
        Self { is_loaded: cached.is_loaded, text: cached.script.text().to_vec() }
    }

    /// Adds the script to the cache of this node, and returns the cached script. Returns `None` if the cache refuses it.
    pub(crate) fn store(&self, node: &Node) -> Option<CachedScript> {
        let cache = &node.scripts.cache;
        // If the loaded scripts are at their limit, this one is stored as evictable. It is fetched again when it is needed.
        let script =
            cache.insert(&self.text, self.is_loaded).or_else(|_| cache.insert(&self.text, false));
        cache.find(script.ok()?.sha1())
    }
}

/// Asks a node to add a script to its cache. SCRIPT LOAD sends this request to all nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoreScript(pub(crate) ScriptText);

impl PeerRequest for StoreScript {
    const NAME: &'static str = "StoreScript";
    type Response = ();

    fn expires(&self) -> bool {
        true
    }

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        self.0.store(node);
        Ok(())
    }
}

/// Asks a node to empty its script cache. SCRIPT FLUSH sends this request to all nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct FlushScripts;

impl PeerRequest for FlushScripts {
    const NAME: &'static str = "FlushScripts";
    type Response = ();

    fn expires(&self) -> bool {
        true
    }

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        node.scripts.cache.flush();
        Ok(())
    }
}

/// Asks a node to stop its long-running Lua scripts or functions. SCRIPT KILL and FUNCTION KILL send this request to all nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct KillScripts {
    pub(crate) scope: KillScope,
    /// How many milliseconds ago the client sent the KILL command. Scripts that have started since then are not stopped.
    pub(crate) waited_ms: u64,
}

impl KillScripts {
    /// Stops the scripts or functions on this node that have run for longer than `busy-reply-threshold`.
    pub(crate) fn run(&self, node: &Node) -> KillOutcome {
        let threshold_ms = node.settings.busy_reply_threshold_ms.load(Relaxed);
        node.slots.busy.kill_scripts(self.scope, self.waited_ms, threshold_ms)
    }
}

impl PeerRequest for KillScripts {
    const NAME: &'static str = "KillScripts";
    type Response = KillOutcome;

    fn expires(&self) -> bool {
        true
    }

    async fn handle(self, node: &Node, _: impl FnMut(KillOutcome)) -> Result<KillOutcome, Error> {
        Ok(self.run(node))
    }
}

/// Asks a node for its longest-running FCALL. FUNCTION STATS sends this request to all nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct LongestFunction;

/// An FCALL that is running on another node, as FUNCTION STATS reports it.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemoteFunction {
    #[serde(with = "codec::command")]
    request: OwnedArgs,
    duration_ms: i64,
}

impl From<RemoteFunction> for RunningFunction {
    fn from(RemoteFunction { request, duration_ms }: RemoteFunction) -> Self {
        Self { request, duration_ms }
    }
}

impl PeerRequest for LongestFunction {
    const NAME: &'static str = "LongestFunction";
    type Response = Option<RemoteFunction>;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(Option<RemoteFunction>),
    ) -> Result<Option<RemoteFunction>, Error> {
        let running = node.slots.busy.running_function();
        Ok(running.map(|it| RemoteFunction { request: it.request, duration_ms: it.duration_ms }))
    }
}

/// Asks a node for the Lua scripts with these SHA1s. The response omits scripts that are not in that node's cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetScripts(Vec<ScriptId>);

/// The SHA1 of a script, in a form that serde can serialize.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct ScriptId(#[serde(with = "codec::sha1")] Sha1);

impl PeerRequest for GetScripts {
    const NAME: &'static str = "GetScripts";
    type Response = Vec<ScriptText>;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(Vec<ScriptText>),
    ) -> Result<Vec<ScriptText>, Error> {
        let known = self.0.iter().filter_map(|id| node.scripts.cache.find(id.0));
        Ok(known.map(|cached| ScriptText::of(&cached)).collect())
    }
}

/// Asks a node for one page of the scripts that SCRIPT LOAD has added to its cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListScripts {
    /// The cursor is 0 for the first page. For a later page it is [`ScriptPage::next`] of the page before.
    cursor: u64,
}

/// One page of the scripts that SCRIPT LOAD has added to a node's cache. It is the response to a [`ListScripts`] request.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScriptPage {
    scripts: Vec<ScriptText>,
    /// The cursor of the next page, or `None` if this page is the last one.
    next: Option<u64>,
}

impl PeerRequest for ListScripts {
    const NAME: &'static str = "ListScripts";
    type Response = ScriptPage;

    async fn handle(self, node: &Node, _: impl FnMut(ScriptPage)) -> Result<ScriptPage, Error> {
        let mut page = ScriptPage { scripts: Vec::new(), next: None };
        let mut bytes = 0;
        let later = node.scripts.cache.inserted_after(self.cursor);
        for cached in later.iter().filter(|cached| cached.is_loaded) {
            page.scripts.push(ScriptText::of(cached));
            bytes += cached.script.text().len();
            if bytes >= PAGE_BYTES {
                page.next = Some(cached.sequence);
                break;
            }
        }
        Ok(page)
    }
}

/// Runs a command on a background thread. If the command names scripts that this node lacks, as EVALSHA may, first fetches them from
/// the other nodes.
pub(crate) async fn fetch_and_offload(
    node: &Arc<Node>,
    call: OwnedCall,
    slots: Slots,
    deadline: impl Fn() -> u64,
) -> Result<Completion, NotRun> {
    let named =
        annulet_commands::scripts_named_by(&CommandTable, call.head.spec, call.args.as_args());
    let is_evalsha = !named.is_empty() && call.head.spec.group == Group::Scripting;
    // Held until the command has run, so that the cache does not evict them.
    let scripts = fetch(node, named).await;
    if is_evalsha && scripts.is_empty() {
        return Ok(Completion::error(&no_script(), CallReport::default()));
    }
    offload::run(node, call, slots, deadline).await
}

/// Returns the scripts with the `wanted` SHA1s. Scripts that this node lacks are fetched from the other nodes and cached. Scripts that
/// no node has are omitted.
pub(crate) async fn fetch(node: &Arc<Node>, mut wanted: Vec<Sha1>) -> Vec<CachedScript> {
    wanted.sort_unstable();
    wanted.dedup();
    let mut found = Vec::new();
    let mut missing = Vec::new();
    for sha1 in wanted {
        match node.scripts.cache.find(sha1) {
            Some(cached) => found.push(cached),
            None => missing.push(ScriptId(sha1)),
        }
    }
    if missing.is_empty() {
        return found;
    }
    let (sender, fetched) = oneshot::channel();
    let workers = &node.workers;
    let node = Arc::clone(node);
    // A task of a worker, because links belong to workers.
    let ask = async move |worker| {
        let peers = Peers::new(&node, &worker);
        for sha1s in missing.chunks(FETCHED_MAX).take_while(|_| !sender.is_closed()) {
            let request = GetScripts(sha1s.to_vec());
            let mut answers = JoinSet::new();
            for member in peers.others() {
                answers
                    .spawn_local(peers.send(&member, &request, peers.usual_deadline()).response());
            }
            // A node that is silent delays only scripts that no other node has.
            let mut fetched = BTreeMap::new();
            while fetched.len() < sha1s.len()
                && let Some(answer) = answers.join_next().await
            {
                let Ok(Ok(scripts)) = answer else { continue };
                let stored = scripts.iter().filter_map(|script| script.store(&node));
                fetched.extend(stored.map(|cached| (cached.script.sha1(), cached)));
            }
            found.extend(fetched.into_values());
        }
        // Fails only if the command was cancelled.
        let _ = sender.send(found);
    };
    workers.spawn(ask).await;
    fetched.await.unwrap_or_default()
}

/// Copies the scripts that SCRIPT LOAD has added on the other members into this node's cache, so that the scripts are not lost when
/// those members leave.
pub(crate) async fn sync(node: Arc<Node>, worker: Rc<Worker>) {
    let peers = Peers::new(&node, &worker);
    let mut remaining = peers.others();
    while !remaining.is_empty() && !node.lifecycle.is_stopped() {
        for member in std::mem::take(&mut remaining) {
            if node.topology.view().is_in_service(&member.node)
                && copy_from(&node, peers, &member).await.is_none()
            {
                remaining.push(member);
            }
        }
        if !remaining.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Copies the scripts that SCRIPT LOAD has added on `member` into this node's cache. Returns `None` if `member` does not answer.
async fn copy_from(node: &Node, peers: Peers<'_>, member: &MemberInfo) -> Option<()> {
    let mut next = Some(0);
    while let Some(cursor) = next {
        let call = peers.send(member, &ListScripts { cursor }, peers.usual_deadline());
        let page = call.response().await.ok()?;
        page.scripts.iter().for_each(|script| drop(script.store(node)));
        next = page.next;
    }
    Some(())
}
