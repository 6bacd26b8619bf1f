//! Requests of a client that concern the script caches of all nodes: see [`crate::peer::scripts`].

use annulet_commands::{KillOutcome, ScriptSource, Sha1, Spec};
use annulet_resp::{Args, Error, Reply, Version};
use bytes::BytesMut;

use super::keyless;
use super::shared::{ConnectionState, Request};
use crate::peer::scripts;
use crate::state::node::Node;

/// Keeps the script that a request runs in the cache of the client's node, where the owner of any key can fetch it.
pub(super) fn cache(node: &Node, request: Request<'_>) {
    match ScriptSource::of(request.spec, request.args) {
        // A text that is no script gets its error where it runs.
        Some(ScriptSource::Text(text)) => drop(node.scripts.insert(text, false)),
        Some(ScriptSource::Sha1(sha1)) => drop(node.scripts.find(sha1)),
        None => {}
    }
}

/// Runs a subcommand of SCRIPT on the whole cluster, as part of the command that runs exclusively. Returns its reply.
pub(super) async fn run(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    let (node, worker) = (&shared.node, &shared.worker);
    match spec.name {
        "script|kill" => {
            let others = scripts::broadcast(node, worker, &[b"KILL"]).await;
            let others = others.iter().map(|answer| KillOutcome::of_number(answer.count));
            others.fold(node.scripts.running.kill(), KillOutcome::max).check()?;
            let mut out = BytesMut::new();
            Reply::new(&mut out, Version::default()).ok();
            Ok(out)
        }
        "script|exists" => {
            let sha1s = args.iter().skip(2).filter_map(Sha1::from_hex).collect();
            let _scripts = scripts::fetch(node, sha1s).await;
            keyless::run_deferred(shared, spec, args).await
        }
        name => {
            let reply = keyless::run_deferred(shared, spec, args).await?;
            if name == "script|flush" {
                scripts::broadcast(node, worker, &[b"FLUSH"]).await;
            } else if name == "script|load"
                && let Some(cached) = node.scripts.find_text(args.at(2))
            {
                scripts::broadcast(node, worker, &[b"STORE", &scripts::encode(&cached)]).await;
            }
            Ok(reply)
        }
    }
}
