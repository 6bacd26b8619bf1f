//! Runs the subcommands of FUNCTION that need the NameNode or other nodes.

use std::sync::Arc;

use annulet_commands::{
    FunctionChange, FunctionLibraries, Mode, RunningFunction, Spec, write_function_stats,
};
use annulet_net::{clock, task};
use annulet_resp::{Args, Error, Version};
use bytes::BytesMut;

use super::settings;
use crate::peer::scripts::LongestFunction;
use crate::reconfiguration::settings::{ChangeOutcome, ConfigChange};
use crate::session::connection::state::ConnectionState;
use crate::util::encode;

/// Runs FUNCTION LOAD, RESTORE, DELETE or FLUSH. Returns the reply only when every node of the cluster has the new libraries.
pub(crate) async fn change(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    FunctionLibraries::check_size(args.iter().map(|word| word.len() + 1).sum())?;
    let guard = Arc::clone(&shared.node.scripts.function_change_lock).lock_owned().await;
    let args = args.to_owned();
    // The guard goes with the thread, which runs on if the client goes away.
    let parsed = task::blocking(move || {
        (FunctionChange::parse(spec, args.as_args(), clock::thread_cpu_micros), guard)
    });
    let (change, _guard) =
        parsed.await.map_err(|_| Error::Other("ERR the node is shutting down".to_owned()))?;
    let change = change?;
    // Cluster clients send the same change to every primary.
    let is_idempotent = shared.mode == Mode::Cluster;
    loop {
        let libraries = change.apply(&shared.node.scripts.cache.functions(), is_idempotent)?;
        if settings::change(shared, ConfigChange::of_functions(&libraries)).await?
            == ChangeOutcome::Applied
        {
            return Ok(encode::reply(Version::default(), |reply| change.reply(reply)));
        }
    }
}

/// Returns the reply to FUNCTION STATS. It covers only this node for a client of the Redis Cluster port, and all nodes for other
/// clients.
pub(crate) async fn stats(shared: &ConnectionState) -> BytesMut {
    let answers = match shared.mode {
        Mode::Cluster => Vec::new(),
        Mode::Standalone => shared.peers().broadcast(&LongestFunction).await,
    };
    let running = answers
        .into_iter()
        .flatten()
        .map(RunningFunction::from)
        .chain(shared.node.slots.busy.running_function())
        .max_by_key(|it| it.duration_ms);
    let version = shared.on_connection(|it| it.session.version).await.unwrap_or_default();
    let functions = shared.node.scripts.cache.functions();
    encode::reply(version, |reply| write_function_stats(&functions, running, reply))
}
