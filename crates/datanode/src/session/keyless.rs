//! Commands without keys, which run at once where the client is connected, and error replies to requests that do not
//! run.

use std::sync::Arc;

use annulet_commands::{
    CommandTable, Flags, Group, Run, SessionContext, Spec, Transaction, exec_abort,
};
use annulet_net::clock;
use annulet_resp::{Args, Error, Reply};
use bytes::BytesMut;

use super::shared::{ConnectionState, Request};
use super::{Connection, barrier, scatter_gather, scripts, transaction};
use crate::info::server_view::ServerView;
use crate::state::node::Node;
use crate::state::settings::change_cluster;

impl Connection {
    /// Runs a command without keys.
    pub(super) fn session_command(
        &mut self,
        node: &Arc<Node>,
        request: Request<'_>,
        now_micros: u64,
    ) {
        let spec = request.spec;
        let Run::Session(run) = spec.run else { return };
        if transaction::runs_at_once(spec) {
            self.forget_transaction();
            self.end_subscriptions();
        }
        if spec.group == Group::Scripting {
            node.stats.calls.count(annulet_commands::number(spec), 1);
            return barrier::spawn(&self.shared, request, async move |shared, command, out| {
                *out = scripts::run(shared, spec, command.args.as_args()).await?;
                Ok(())
            });
        }
        if matches!(spec.name, "client|kill" | "client|unblock") && node.clients.count_blocked() > 0
        {
            node.stats.calls.count(annulet_commands::number(spec), 1);
            return barrier::spawn(&self.shared, request, async move |shared, command, out| {
                *out = run_deferred(shared, spec, command.args.as_args()).await?;
                shared.node.clients.cancellations_confirmed().await;
                Ok(())
            });
        }
        let (number, may_be_long) = (annulet_commands::number(spec), !spec.is_short());
        let began = node.stats.calls.begin(number, may_be_long);
        let server = ServerView::new(node, self.shared.mode, &self.local);
        let mut context = SessionContext {
            now_micros,
            session: &mut self.session,
            server: &server,
            dispatcher: &CommandTable,
        };
        let mut replies = self.shared.replies.borrow_mut();
        let mut aside = BytesMut::new();
        let out = if replies.is_empty() { &mut self.socket.output } else { &mut aside };
        let mut reply = Reply::new(out, context.session.version);
        let start = reply.position();
        if let Err(error) = run(&mut context, request.args, &mut reply) {
            reply.truncate(start);
            reply.error(&error);
            node.stats.errors.add(&error);
            node.stats.calls.fail(number, 1);
        }
        let change = server.change.take();
        if change.is_some() {
            reply.truncate(start);
        }
        if !aside.is_empty() {
            replies.push(&aside);
        }
        drop(replies);
        if began > 0 {
            let slow_micros = node.stats.took(number, may_be_long, began);
            if slow_micros > 0 && !spec.flags.contains(Flags::SKIP_SLOW_LOG) {
                node.log_slow(request.args, slow_micros, self.session.id);
            }
        }
        if let Some(change) = change {
            scatter_gather::change_settings(&self.shared, request, change);
        }
    }

    /// Replies with an error to a request that is no valid command.
    pub(super) fn refuse(&mut self, error: &Error) {
        let known = match error {
            Error::WrongArity { command } => annulet_commands::find(command.as_bytes()),
            _ => None,
        };
        self.reject(known, error);
    }

    /// Replies to a command with an error instead of running it. A transaction that the command would join or run is
    /// discarded.
    pub(super) fn reject(&mut self, spec: Option<&Spec>, error: &Error) {
        self.spoil_queue();
        let Some(spec) = spec else { return self.fail(error) };
        self.shared.node.stats.calls.reject(annulet_commands::number(spec));
        if !matches!(spec.run, Run::Transaction(Transaction::Exec)) {
            return self.fail(error);
        }
        self.forget_transaction();
        self.fail(&exec_abort(error));
    }
}

/// Runs a command without keys as part of the command that runs exclusively. Returns its reply.
pub(super) async fn run_deferred(
    shared: &ConnectionState,
    spec: &Spec,
    args: Args<'_>,
) -> Result<BytesMut, Error> {
    let Run::Session(run) = spec.run else { return Err(Error::Syntax) };
    let args = args.to_owned();
    let ran = shared.on_connection(move |connection| {
        let Connection { shared, session, local, .. } = connection;
        let server = ServerView::new(&shared.node, shared.mode, local);
        let mut out = BytesMut::new();
        let mut reply = Reply::new(&mut out, session.version);
        let mut context = SessionContext {
            now_micros: clock::unix_micros(),
            session,
            server: &server,
            dispatcher: &CommandTable,
        };
        run(&mut context, args.as_args(), &mut reply)?;
        let change = server.change.take();
        connection.update_record();
        Ok((out, change))
    });
    let closed = || Err(Error::Other("ERR the connection was closed".to_owned()));
    let (out, change) = ran.await.unwrap_or_else(closed)?;
    if let Some(change) = change {
        change_cluster(&shared.node, change).await?;
    }
    Ok(out)
}
