//! Calls the function of a command without keys, and carries out the action that the function has deferred.
//!
//! The functions in `annulet_commands` cannot wait. One that needs the NameNode, a file or other nodes leaves a [`DeferredAction`].

use annulet_commands::{
    CommandTable, DenialContext, Flags, NodeCommand, Run, SessionContext, Spec,
};
use annulet_net::clock;
use annulet_resp::{Args, Error, Reply};
use bytes::BytesMut;

use super::{acl, client_pause, persistence, settings, tracking};
use crate::gated::failure_error;
use crate::info::server_view::{DeferredAction, ServerView};
use crate::reconfiguration::settings::ChangeOutcome;
use crate::session::connection::Connection;
use crate::session::connection::state::ConnectionState;

/// Calls the handler of a command without keys, which writes the reply. Handlers are synchronous, so a handler may leave asynchronous
/// work to the caller, such as storing a setting. That work is returned.
pub(super) fn run(
    connection: &mut Connection,
    spec: &Spec,
    args: Args<'_>,
    now_micros: u64,
    reply: &mut Reply<'_>,
) -> Result<Option<DeferredAction>, Error> {
    if let Run::PubSub(command) = spec.run {
        return connection
            .shared
            .node
            .pubsub
            .broker
            .inspect(command, args, connection.shared.mode, reply)
            .map(|()| None);
    }
    let (Run::Session(run) | Run::Node(_, run)) = spec.run else { return Err(Error::Syntax) };
    let server = ServerView::new(
        &connection.shared.node,
        connection.shared.mode,
        connection.session.db,
        &connection.local,
    );
    let session = &mut connection.session;
    let outcome = run(
        &mut SessionContext { now_micros, session, server: &server, dispatcher: &CommandTable },
        args,
        reply,
    );
    match outcome {
        // The password may be right for a user that this node does not know yet.
        Err(Error::WrongPassword | Error::AuthWithoutPassword)
            if server.node.acl.is_provisional() =>
        {
            return Err(loading_error());
        }
        // The user may have changed, and denials in scripts are logged with that of the record.
        Ok(()) if spec.flags.contains(Flags::NO_AUTH) => connection.update_record(),
        // This may be CLIENT SETNAME or SETINFO. A refusal later in the same pipeline takes the client's names from the record.
        Ok(()) if args.len() > 2 => connection.update_record(),
        outcome => outcome?,
    }
    match spec.node_command() {
        Some(NodeCommand::Tracking) => tracking::apply_options(connection),
        Some(NodeCommand::Reset) if connection.shared.tracker_id.get() != 0 => {
            tracking::apply_options(connection)
        }
        _ => {}
    }
    Ok(server.deferred_action.take())
}

/// Runs a command without keys from a separate task, including asynchronous work such as storing a setting, and returns the reply.
///
/// The command's handler is called in the connection's own task, because it needs the session. It is called again after a conflict
/// with a concurrent change of settings, or if a slow command was using the slot that it needs.
pub(crate) async fn run_on_connection(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    loop {
        let args = args.to_owned();
        let ran = shared.on_connection(move |connection| {
            // The permissions may have changed while the command has waited.
            acl::authorize(connection, DenialContext::TopLevel, spec, args.as_args())?;
            let mut out = BytesMut::new();
            let reply = &mut Reply::new(&mut out, connection.session.version);
            let deferred_action =
                run(connection, spec, args.as_args(), clock::unix_micros(), reply)?;
            connection.update_record();
            Ok((out, deferred_action))
        });
        let closed = || Err(Error::Other("ERR the connection was closed".to_owned()));
        match ran.await.unwrap_or_else(closed)? {
            (out, None) => return Ok(out),
            (out, Some(DeferredAction::ChangeSettings(change))) => {
                if settings::change(shared, change).await? == ChangeOutcome::Applied {
                    return Ok(out);
                }
            }
            (out, Some(DeferredAction::AclFile(action))) => {
                let change = acl::access_file(&shared.node, action).await?;
                if change.is_empty()
                    || settings::change(shared, change).await? == ChangeOutcome::Applied
                {
                    return Ok(out);
                }
            }
            (out, Some(DeferredAction::ConfirmRead(slot))) => {
                let confirmed = shared.node.durability.confirm_read(&shared.node.slots, slot).await;
                return confirmed
                    .map(|()| out)
                    .map_err(|failure| failure_error(&shared.node.network, failure, false));
            }
            (out, Some(DeferredAction::Pause(pause))) => {
                return client_pause::change(shared, pause).await.map(|()| out);
            }
            (out, Some(DeferredAction::Save(action))) => {
                return persistence::run(shared, action, out).await;
            }
            (_, Some(DeferredAction::AwaitSlot(slot))) => {
                shared.node.slots.until_not_busy(slot).await?
            }
        }
    }
}

/// Returns the error with which a node refuses requests while it loads its data directory.
pub(crate) fn loading_error() -> Error {
    Error::Other("LOADING Redis is loading the dataset in memory".to_owned())
}
