//! Runs the subcommands of SCRIPT, which concern the script caches of all nodes. [`crate::peer::scripts`] explains how the nodes
//! share scripts.

use std::sync::Arc;
use std::time::Duration;

use annulet_commands::{KillOutcome, ScriptSource, Sha1, Spec, compile_script};
use annulet_net::{clock, task};
use annulet_resp::{Args, Error, Version};
use bytes::BytesMut;

use super::local;
use crate::node::Node;
use crate::peer::scripts::{self, FlushScripts, KillScripts, ScriptText, StoreScript};
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::state::slots::busy::KillScope;
use crate::util::encode;
use crate::util::notify::Cancellation;
use crate::util::time_slice::TimeSlice;

/// As in Redis, SCRIPT KILL waits until a running script has ended or has exceeded `busy-reply-threshold`. Meanwhile it polls the
/// nodes at this interval, in milliseconds.
const KILL_POLL_MS: u64 = 10;
/// SCRIPT LOAD compiles a script of up to this many bytes on the worker thread, and a longer one on a background thread.
const WORKER_TEXT_BYTES_MAX: usize = 8 * 1024;

/// Adds the script of an EVAL to this node's script cache, or marks that of an EVALSHA as recently used. The request may run on
/// another node, which can then fetch the script from this cache.
pub(crate) fn cache(node: &Node, request: Request<'_>) {
    match ScriptSource::of(request.spec, request.args) {
        // A text that is no script gets its error where it runs.
        Some(ScriptSource::Text(text)) => drop(node.scripts.cache.insert(text, false)),
        Some(ScriptSource::Sha1(sha1)) => drop(node.scripts.cache.find(sha1)),
        None => {}
    }
}

/// Runs SCRIPT KILL or FUNCTION KILL on all nodes. If a running script has not exceeded `busy-reply-threshold` yet, this waits until
/// the script does so or ends.
pub(super) async fn kill(shared: &ConnectionState, scope: KillScope) -> Result<BytesMut, Error> {
    let sent_ms = clock::boot_millis();
    loop {
        // The margin allows for clocks that count whole milliseconds, and that differ slightly between nodes.
        let waited_ms = (clock::boot_millis() - sent_ms).saturating_sub(KILL_POLL_MS);
        let request = KillScripts { scope, waited_ms };
        let local = request.run(&shared.node);
        let others = shared.peers().broadcast(&request).await;
        match others.into_iter().fold(local, KillOutcome::max) {
            KillOutcome::BelowThreshold => {
                tokio::time::sleep(Duration::from_millis(KILL_POLL_MS)).await
            }
            outcome => break outcome.check()?,
        }
    }
    Ok(encode::reply(Version::default(), |reply| reply.ok()))
}

/// Runs SCRIPT EXISTS. Scripts that are missing from this node's cache are first fetched from the other nodes.
pub(super) async fn exists(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    let sha1s = args.iter().skip(2).filter_map(Sha1::from_hex).collect();
    let node = &shared.node;
    let scripts = scripts::fetch(node, sha1s).await;
    let mut time_slice = TimeSlice::new();
    // The text of an EVAL is cached before it is compiled.
    for script in scripts.iter().filter(|it| !it.is_checked).map(|it| &it.script) {
        node.scripts.cache.note_check(script.sha1(), compile(node, script.text()).await.is_ok());
        time_slice.step().await;
    }
    local::run_on_connection(shared, spec, args).await
}

/// Runs SCRIPT LOAD: checks the script, and stores it on all nodes.
pub(super) async fn load(shared: &ConnectionState, args: Args<'_>) -> Result<BytesMut, Error> {
    let node = &shared.node;
    compile(node, args.at(2)).await?;
    let bytes_max = node.memory.budget.command_bytes_max();
    node.scripts.cache.check_room_to_load(args.at(2), bytes_max as usize)?;
    let sha1 = node.scripts.cache.insert(args.at(2), true)?.sha1();
    if let Some(cached) = node.scripts.cache.find(sha1) {
        shared.peers().broadcast(&StoreScript(ScriptText::of(&cached))).await;
    }
    Ok(encode::reply(Version::default(), |reply| reply.bulk(sha1.to_string().as_bytes())))
}

/// Runs SCRIPT FLUSH on this node, and then on all other nodes.
pub(super) async fn flush(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    let reply = local::run_on_connection(shared, spec, args).await?;
    shared.peers().broadcast(&FlushScripts).await;
    Ok(reply)
}

/// Checks that a text compiles as Lua. A long text is compiled on a background thread, which stops when this future is dropped.
async fn compile(node: &Node, text: &[u8]) -> Result<(), Error> {
    if text.len() <= WORKER_TEXT_BYTES_MAX {
        return compile_script(text, || false);
    }
    let permit = Arc::clone(&node.slots.busy.checkout_threads).acquire_owned().await;
    let (_guard, cancellation) = Cancellation::new();
    let text = text.to_vec();
    let compiled =
        task::blocking(move || (compile_script(&text, || cancellation.is_cancelled()), permit).0);
    compiled.await.unwrap_or_else(|_| Err(Error::Other("ERR the node is shutting down".to_owned())))
}
