//! Runs the commands without keys, on the node to which the client is connected.
//!
//! Most of them, such as PING, are answered at once. One that may have to wait has [`Run::Node`](annulet_commands::Run::Node) in its
//! row and a case in [`run`], and runs as a [barrier].

use annulet_commands::{Flags, Group, NodeCommand, Spec};
use annulet_resp::{Args, Error, Version};
use bytes::BytesMut;

use super::{functions, info, local, scripts, wait};
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::{BatchFlow, Request};
use crate::session::connection::state::ConnectionState;
use crate::state::slots::busy::KillScope;
use crate::util::parse::number;

/// Whether a command was sent on its own or inside MULTI.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// The command is a request of its own.
    TopLevel,
    /// The command was queued after MULTI, and runs as a part of EXEC.
    InTransaction,
}

/// Whether a command without keys is answered immediately or runs as a barrier.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartMode {
    /// The command is answered immediately.
    AtOnce,
    /// The command may have to wait, for example for other nodes. It runs as a barrier, and the connection starts no later
    /// request until it ends.
    Barrier,
    /// The command, such as WAIT, reports on the connection's earlier requests. It starts as a barrier once they have
    /// finished, and no later request starts until it ends.
    BarrierWhenIdle,
}

/// Starts a command without keys. Returns `BatchFlow::Hold` instead if the connection's earlier requests must finish first.
pub(crate) fn start(connection: &mut Connection, request: Request<'_>) -> BatchFlow {
    let Request { spec, args, now_micros, .. } = request;
    let shared = &connection.shared;
    let mode = spec.node_command().map_or(StartMode::AtOnce, |it| start_mode(shared, it, args));
    // A scripting command such as SCRIPT FLUSH must not overtake earlier requests, which may still need the scripts.
    let needs_idle = mode == StartMode::BarrierWhenIdle
        || spec.flags.contains(Flags::AFTER_EARLIER_REPLIES)
        || spec.group == Group::Scripting;
    if needs_idle && !shared.is_idle() {
        return BatchFlow::Hold;
    }
    if mode == StartMode::AtOnce {
        connection
            .respond(request, |it, reply| local::run(it, spec, args, now_micros, reply).map(drop));
    } else {
        barrier::spawn(shared, request, async move |shared, command, out| {
            let args = command.args.as_args();
            *out = run(shared, spec, args, command.head.version, Placement::TopLevel).await?;
            Ok(())
        });
    }
    BatchFlow::Continue
}

/// Decides whether a command without keys is answered immediately or runs as a barrier. It is a barrier unless it certainly
/// needs nothing asynchronous, such as an answer from another node.
fn start_mode(shared: &ConnectionState, command: NodeCommand, args: Args<'_>) -> StartMode {
    let node = &shared.node;
    let when_idle_if = |waits| if waits { StartMode::BarrierWhenIdle } else { StartMode::AtOnce };
    match command {
        NodeCommand::Wait => when_idle_if(node.durability.replication.is_enabled()),
        NodeCommand::WaitAof => when_idle_if(node.durability.log().is_some()),
        NodeCommand::Info => when_idle_if(info::needs_other_nodes(shared, args)),
        NodeCommand::Kill | NodeCommand::Unblock if node.clients.count_blocked() == 0 => {
            StartMode::AtOnce
        }
        NodeCommand::Select | NodeCommand::Caching | NodeCommand::Reset | NodeCommand::Quit => {
            StartMode::AtOnce
        }
        _ => StartMode::Barrier,
    }
}

/// Runs a command without keys, including steps that wait for other nodes or the disk, and returns its reply. The caller keeps the
/// connection's later requests from starting meanwhile.
pub(super) async fn run(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
    version: Version,
    placement: Placement,
) -> Result<BytesMut, Error> {
    let node = &shared.node;
    let run_function = || local::run_on_connection(shared, spec, args);
    let Some(command) = spec.node_command() else { return run_function().await };
    match command {
        // As in Redis, these commands do not wait inside a transaction.
        NodeCommand::Wait | NodeCommand::WaitAof | NodeCommand::Kill | NodeCommand::Unblock
            if placement == Placement::InTransaction =>
        {
            run_function().await
        }
        // The functions of WAIT and WAITAOF only check the arguments.
        NodeCommand::Wait => {
            run_function().await?;
            wait::for_replicas(shared, args, version).await
        }
        NodeCommand::WaitAof => {
            run_function().await?;
            wait::for_disks(shared, args, version).await
        }
        NodeCommand::Info if info::needs_other_nodes(shared, args) => {
            Ok(info::run(shared, args, version).await)
        }
        NodeCommand::Tracking => {
            let reply = run_function().await?;
            // The client's next read may go to any node, which must report changes by then.
            match node.pubsub.broker.confirm_tracker(shared.tracker_id.get()).await {
                true => Ok(reply),
                false => Err(Error::TryAgain {
reason: "The node of the client to redirect to does not answer; cache nothing until this command succeeds".to_owned(),
}),
            }
        }
        NodeCommand::Kill | NodeCommand::Unblock => {
            let ended = || node.clients.unblocked_commands(number(args.at(2))?);
            let ended_before = ended();
            let reply = run_function().await?;
            // After the reply the client may push an element, which a cancelled command must not take.
            node.clients.cancellations_confirmed().await;
            // The command may have got its element or its timeout before the cancellation has reached it.
            let is_too_late = matches!(command, NodeCommand::Unblock) && ended() == ended_before;
            Ok(if is_too_late { BytesMut::from(":0\r\n") } else { reply })
        }
        NodeCommand::ChangeUsers => {
            // Each change starts from the users that the previous change of this node has left.
            let _one_at_a_time = node.acl.change_lock.lock().await;
            run_function().await
        }
        NodeCommand::ScriptLoad => scripts::load(shared, args).await,
        NodeCommand::ScriptExists => scripts::exists(shared, spec, args).await,
        NodeCommand::ScriptFlush => scripts::flush(shared, spec, args).await,
        NodeCommand::ScriptKill => {
            let is_forced = annulet_commands::is_kill_forced(args)?;
            scripts::kill(shared, if is_forced { KillScope::Forced } else { KillScope::Scripts })
                .await
        }
        NodeCommand::FunctionKill => scripts::kill(shared, KillScope::Functions).await,
        NodeCommand::FunctionStats => Ok(functions::stats(shared).await),
        NodeCommand::FunctionLoad
        | NodeCommand::FunctionRestore
        | NodeCommand::FunctionDelete
        | NodeCommand::FunctionFlush => functions::change(shared, spec, args).await,
        NodeCommand::Deferred
        | NodeCommand::Unpause
        | NodeCommand::Info
        | NodeCommand::Monitor
        | NodeCommand::Select
        | NodeCommand::Caching
        | NodeCommand::Reset
        | NodeCommand::Quit => run_function().await,
    }
}
