//! Commands without keys, which run where the client is connected.

use annulet_commands::{CommandTable, Flags, Group, Run, SessionContext, Spec};
use annulet_net::clock;
use annulet_resp::{Args, Error, Reply};
use bytes::BytesMut;

use super::{local, persistence, scripts, tracking};
use crate::info::server_view::{DeferredAction, ServerView};
use crate::reconfiguration::settings::ChangeOutcome;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;

/// Runs a command without keys: at once, or as a barrier if it may have to wait.
pub(crate) fn start(connection: &mut Connection, request: Request<'_>) {
    let Request { spec, args, now_micros, .. } = request;
    let unblocks = matches!(spec.name, "client|kill" | "client|unblock")
        && connection.shared.node.clients.count_blocked() > 0;
    if !unblocks
        && spec.group != Group::Scripting
        && !changes_users_or_file(spec)
        && !matches!(spec.name, "client|pause" | "client|unpause" | "client|tracking")
        && !persistence::is_save_command(spec)
        && !matches!(spec.name, "config|set" | "cluster|getkeysinslot" | "cluster|countkeysinslot")
    {
        return connection.respond(request, |it, reply| {
            local::run(it, spec, args, now_micros, reply)?;
            Ok(())
        });
    }
    barrier::spawn(&connection.shared, request, async move |shared, command, out| {
        *out = run(shared, spec, command.args.as_args()).await?;
        if spec.name == "client|tracking" {
            shared.node.pubsub.broker.replicated().await;
        }
        if unblocks {
            shared.node.clients.cancellations_confirmed().await;
        }
        Ok(())
    });
}

/// Runs a command without keys within a barrier. Returns its reply.
pub(crate) async fn run(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    match spec.group {
        Group::Scripting => scripts::run(shared, spec, args).await,
        _ if changes_users_or_file(spec) => {
            let _one_at_a_time = shared.node.acl.change_lock.lock().await;
            local::run_on_connection(shared, spec, args).await
        }
        _ => local::run_on_connection(shared, spec, args).await,
    }
}

fn changes_users_or_file(spec: &Spec) -> bool {
    matches!(spec.name, "acl|setuser" | "acl|deluser" | "acl|load" | "acl|save")
}
