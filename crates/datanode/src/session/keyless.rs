//! Commands without keys, which run at once where the client is connected, and error replies to requests that do not
//! run.

use std::sync::Arc;

use annulet_commands::{Flags, Run, SessionContext, Spec, Transaction};
use annulet_resp::{Error, Reply};
use bytes::BytesMut;

use super::shared::Request;
use super::{Connection, alone, everywhere, scripts, transaction};
use crate::node::Node;
use crate::server_info::ServerView;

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
        if spec.name == "script|flush" {
            node.stats.calls.count(annulet_commands::number(spec), 1);
            let reply = self.run_in_session(node, spec, &request.args.to_owned(), now_micros);
            return scripts::flush_others(&self.shared, request, Vec::new(), reply);
        }
        if spec.name == "script|kill" {
            node.stats.calls.count(annulet_commands::number(spec), 1);
            return scripts::kill(&self.shared, request);
        }
        if matches!(spec.name, "client|kill" | "client|unblock") && node.clients.count_blocked() > 0
        {
            node.stats.calls.count(annulet_commands::number(spec), 1);
            let reply = self.run_in_session(node, spec, &request.args.to_owned(), now_micros);
            return alone::spawn(&self.shared, request, async move |shared, _, out| {
                shared.node.clients.cancellations_confirmed().await;
                out.extend_from_slice(&reply);
                Ok(())
            });
        }
        let (number, may_be_long) = (annulet_commands::number(spec), !spec.is_short());
        let began = node.stats.calls.begin(number, may_be_long);
        let server = ServerView::new(node, self.shared.mode, &self.local);
        let mut context =
            SessionContext { now_micros, session: &mut self.session, server: &server };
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
            everywhere::change_settings(&self.shared, request, change);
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
        let text = error.to_string();
        let reason = text.strip_prefix("ERR ").unwrap_or(&text);
        self.fail(&Error::Other(format!("EXECABORT Transaction discarded because of: {reason}")));
    }
}
