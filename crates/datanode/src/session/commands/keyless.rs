//! Commands without keys, which run where the client is connected.

use annulet_commands::{CommandTable, Flags, Group, Run, SessionContext, Spec};
use annulet_net::clock;
use annulet_resp::{Args, Error, Reply};
use bytes::BytesMut;

use super::{acl, client_pause, persistence, scripts, settings, transaction};
use crate::gated::failure_error;
use crate::info::server_view::{DeferredAction, ServerView};
use crate::reconfiguration::settings::ChangeOutcome;
use crate::session::connection::state::{ConnectionState, Request};
use crate::session::{Connection, barrier, dispatch};

impl Connection {
    /// Runs a command without keys: at once, or as a barrier if it may have to wait.
    pub(crate) fn session_command(&mut self, request: Request<'_>) {
        let Request { spec, args, now_micros, .. } = request;
        if transaction::runs_at_once(spec) {
            self.discard_transaction();
            self.end_subscriptions();
        }
        let unblocks = matches!(spec.name, "client|kill" | "client|unblock")
            && self.shared.node.clients.count_blocked() > 0;
        if !unblocks
            && spec.group != Group::Scripting
            && !changes_users_or_file(spec)
            && !matches!(spec.name, "client|pause" | "client|unpause" | "client|tracking")
            && !persistence::is_save_command(spec)
            && !matches!(
                spec.name,
                "config|set" | "cluster|getkeysinslot" | "cluster|countkeysinslot"
            )
        {
            return self.respond(request, |it, reply| {
                it.run_keyless(spec, args, now_micros, reply).map(drop)
            });
        }
        barrier::spawn(&self.shared, request, async move |shared, command, out| {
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

    fn run_keyless(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        now_micros: u64,
        reply: &mut Reply<'_>,
    ) -> Result<Option<DeferredAction>, Error> {
        if let Run::PubSub(command) = spec.run {
            return self
                .shared
                .node
                .pubsub
                .broker
                .inspect(command, args, self.shared.mode, reply)
                .map(|()| None);
        }
        let Run::Session(run) = spec.run else { return Err(Error::Syntax) };
        let server = ServerView::new(&self.shared.node, self.shared.mode, &self.local);
        let session = &mut self.session;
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
                return Err(dispatch::loading_error());
            }
            // The user may have changed, and denials in scripts are logged with that of the record.
            Ok(()) if spec.flags.contains(Flags::NO_AUTH) => self.update_record(),
            outcome => outcome?,
        }
        if spec.name == "client|tracking"
            || spec.name == "reset" && self.shared.tracker_id.get() != 0
        {
            self.apply_tracking();
        }
        Ok(server.deferred_action.take())
    }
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
            run_on_connection(shared, spec, args).await
        }
        _ => run_on_connection(shared, spec, args).await,
    }
}

fn changes_users_or_file(spec: &Spec) -> bool {
    matches!(spec.name, "acl|setuser" | "acl|deluser" | "acl|load" | "acl|save")
}

/// Lets the connection's loop run a command without keys, from within a barrier. Returns its reply.
pub(crate) async fn run_on_connection(
    shared: &ConnectionState,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    loop {
        let args = args.to_owned();
        let ran = shared.on_connection(move |connection| {
            // The permissions may have changed while the command has waited.
            connection.authorize(spec, args.as_args())?;
            let mut out = BytesMut::new();
            let reply = &mut Reply::new(&mut out, connection.session.version);
            let deferred_action =
                connection.run_keyless(spec, args.as_args(), clock::unix_micros(), reply)?;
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
                let Some(change) = acl::access_file(&shared.node, action).await? else {
                    return Ok(out);
                };
                if settings::change(shared, change).await? == ChangeOutcome::Applied {
                    return Ok(out);
                }
            }
            (out, Some(DeferredAction::ConfirmRead(slot))) => {
                let confirmed = shared.node.durability.confirm_read(&shared.node.slots, slot).await;
                return confirmed.map(|()| out).map_err(|failure| failure_error(failure, false));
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
