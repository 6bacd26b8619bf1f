//! Keeps scripts known on every node: a client that has sent a text once sends only its SHA1 afterwards, through any
//! node and for any key.
//!
//! - SCRIPT LOAD and SCRIPT FLUSH are [broadcast] before they are answered.
//! - A node that joins [copies](sync) the loaded scripts of the others, and a migration sends all scripts ahead of its slots.
//! - A node that still lacks a script [fetches](fetch) it from the others before it answers `-NOSCRIPT`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_commands::{CachedScript, Group, KillOutcome, PartialResult, Sha1, no_script};
use annulet_net::clock;
use annulet_resp::{Args, write_request};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::exec::call::{NotRun, OwnedCall, Slots};
use crate::exec::offload;
use crate::node::Node;
use crate::peer::link::client::PeerLinks;
use crate::peer::link::exchange::{PeerResponse, PendingResponse, exchange};
use crate::peer::link::wire::OVERLOADED;
use crate::state::slots::busy::KillScope;
use crate::state::stats::{CallReport, Completion};
use crate::state::workers::Worker;
use crate::util::parse::number;

/// Most scripts that are fetched with one request.
const FETCHED_MAX: usize = 16;
/// An answer to LIST ends when it has this many bytes.
const PAGE_BYTES: usize = 1024 * 1024;
/// Pause before a node that has not answered is asked for its scripts again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Encodes a script for another node: `L` if it is loaded or else `E`, then its text.
pub(crate) fn encode(cached: &CachedScript) -> Vec<u8> {
    [if cached.is_loaded { b"L" } else { b"E" }, cached.script.text()].concat()
}

/// Stores a script that another node has [encoded](encode), and returns it.
pub(crate) fn store(node: &Node, encoded: &[u8]) -> Option<CachedScript> {
    let (kind, text) = encoded.split_first()?;
    // Where loaded scripts are at their limit it is evictable, and is fetched again when it is needed.
    let script = node
        .scripts
        .cache
        .insert(text, *kind == b'L')
        .or_else(|_| node.scripts.cache.insert(text, false));
    node.scripts.cache.find(script.ok()?.sha1())
}

/// Returns whether the frame `SCRIPTS id verb argument...` changes the cache or ends a script.
pub(crate) fn is_change(frame: Args<'_>) -> bool {
    matches!(frame.get(2), Some(b"STORE" | b"FLUSH" | b"KILL"))
}

/// Answers the frame `SCRIPTS id verb argument...` of another node; `None` if it is malformed.
pub(crate) fn answer(node: &Node, frame: Args<'_>) -> Option<PartialResult> {
    let mut answer = PartialResult::new();
    match frame.get(2)? {
        b"STORE" => drop(store(node, frame.get(3)?)),
        b"FLUSH" => node.scripts.cache.flush(),
        b"KILL" => {
            answer.count =
                kill(node, KillScope::of_number(number(frame.get(3)?)?)?, number(frame.get(4)?)?)
                    as i64
        }
        b"RUNNING" => {
            if let Some(running) = node.slots.busy.running_function() {
                running.request.as_args().iter().for_each(|word| answer.push(word));
                answer.count = running.duration_ms;
            }
        }
        b"GET" => {
            let find = |word| node.scripts.cache.find(Sha1::from_hex(word)?);
            frame.iter().skip(3).filter_map(find).for_each(|cached| answer.push(&encode(&cached)));
        }
        b"LIST" => {
            let later = node.scripts.cache.inserted_after(number(frame.get(3)?)?);
            for cached in later.iter().filter(|cached| cached.is_loaded) {
                answer.push(&encode(cached));
                if answer.items_bytes() >= PAGE_BYTES {
                    answer.count = cached.sequence as i64;
                    break;
                }
            }
        }
        _ => return None,
    }
    Some(answer)
}

/// Sends a verb of [`answer`] and its arguments to all other nodes. Returns the answers of those that could be reached.
pub(crate) async fn broadcast(
    node: &Arc<Node>,
    worker: &Rc<Worker>,
    words: &[&[u8]],
) -> Vec<PartialResult> {
    let mut remaining = peers(node);
    let mut answers = Vec::new();
    while !remaining.is_empty() {
        let ask = |peer| (send(node, worker, &peer, words), peer);
        let requests: Vec<_> = remaining.drain(..).map(ask).collect();
        for (request, peer) in requests {
            match request.response().await {
                // The request has expired on its way.
                PeerResponse::Unsent(reason) if reason == OVERLOADED => remaining.push(peer),
                response => answers.extend(decode(response)),
            }
        }
    }
    answers
}

/// Runs SCRIPT KILL or FUNCTION KILL on this node, which the client has sent `waited_ms` ago.
pub(crate) fn kill(node: &Node, scope: KillScope, waited_ms: u64) -> KillOutcome {
    node.slots.busy.kill_scripts(
        scope,
        waited_ms,
        node.settings.busy_reply_threshold_ms.load(Relaxed),
    )
}

/// Fetches the scripts that a command names and this node lacks, then [offloads](offload::run) the command.
pub(crate) async fn fetch_and_offload(
    node: &Arc<Node>,
    call: OwnedCall,
    slots: Slots,
    deadline: impl Fn() -> u64,
) -> Result<Completion, NotRun> {
    let named = annulet_commands::scripts_named_by(call.args.as_args());
    let is_evalsha = !named.is_empty() && call.head.spec.group == Group::Scripting;
    // Held until the command has run, so that the cache does not evict them.
    let scripts = fetch(node, named).await;
    if is_evalsha && scripts.is_empty() {
        return Ok(Completion::error(&no_script(), CallReport::default()));
    }
    offload::run(node, call, slots, deadline).await
}

/// Fetches those of the scripts that this node lacks from the others. Returns all that some node knows.
pub(crate) async fn fetch(node: &Arc<Node>, mut wanted: Vec<Sha1>) -> Vec<CachedScript> {
    wanted.sort_unstable();
    wanted.dedup();
    let mut found = Vec::new();
    let mut missing = Vec::new();
    for sha1 in wanted {
        match node.scripts.cache.find(sha1) {
            Some(cached) => found.push(cached),
            None => missing.push(sha1.to_string()),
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
        for sha1s in missing.chunks(FETCHED_MAX).take_while(|_| !sender.is_closed()) {
            let mut words: Vec<&[u8]> = vec![b"GET"];
            words.extend(sha1s.iter().map(String::as_bytes));
            let mut answers = JoinSet::new();
            for peer in peers(&node) {
                answers.spawn_local(receive(send(&node, &worker, &peer, &words)));
            }
            // A node that is silent delays only scripts that no other node has.
            let mut fetched = BTreeMap::new();
            while fetched.len() < sha1s.len()
                && let Some(answer) = answers.join_next().await
            {
                let Ok(Some(answer)) = answer else { continue };
                let stored = answer.items().filter_map(|encoded| store(&node, encoded));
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

/// Copies the loaded scripts of the nodes that are members now, so that the scripts outlive those nodes.
pub(crate) async fn sync(node: Arc<Node>, worker: Rc<Worker>) {
    let mut peers = peers(&node);
    while !peers.is_empty() && !*node.lifecycle.stop.borrow() {
        for peer in std::mem::take(&mut peers) {
            if node.topology.view().is_in_service(&peer.node)
                && copy_from(&node, &worker, &peer).await.is_none()
            {
                peers.push(peer);
            }
        }
        if !peers.is_empty() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Copies the loaded scripts of one node; `None` if it has not answered.
async fn copy_from(node: &Arc<Node>, worker: &Rc<Worker>, peer: &MemberInfo) -> Option<()> {
    let mut cursor = 0;
    loop {
        let request = send(node, worker, peer, &[b"LIST", cursor.to_string().as_bytes()]);
        let page = receive(request).await?;
        page.items().for_each(|encoded| drop(store(node, encoded)));
        cursor = page.count;
        if cursor == 0 {
            return Some(());
        }
    }
}

fn peers(node: &Node) -> Vec<MemberInfo> {
    let me = node.topology.me();
    node.topology.view().members_in_service().filter(|member| member.node != me).cloned().collect()
}

fn send(
    node: &Arc<Node>,
    worker: &Rc<Worker>,
    peer: &MemberInfo,
    words: &[&[u8]],
) -> PendingResponse {
    let deadline = clock::boot_millis() + node.settings.initial.forward_timeout_ms;
    exchange(&worker.local::<PeerLinks>().to(node, worker, peer), deadline, |id, out| {
        write_request(out, [&[b"SCRIPTS", id.to_string().as_bytes()], words].concat());
    })
}

async fn receive(request: PendingResponse) -> Option<PartialResult> {
    decode(request.response().await)
}

fn decode(response: PeerResponse) -> Option<PartialResult> {
    let PeerResponse::Gathered(parts) = response else { return None };
    PartialResult::decode(&parts.first()?.1)
}
