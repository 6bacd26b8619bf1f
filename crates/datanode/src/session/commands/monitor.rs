//! MONITOR: turns a connection into a monitor, and shows the requests of all other connections to the monitors.
//!
//! A request is shown just before it is dispatched. The commands inside a script or a transaction are shown after they have run,
//! from the report of the node that ran them.

use annulet_commands::{Flags, NodeCommand, Session, Spec, find};
use annulet_resp::{Args, Error};
use annulet_store::Db;
use bytes::BytesMut;

use super::subscriptions::{self, Subscriber};
use crate::node::Node;
use crate::pubsub::monitor;
use crate::session::barrier;
use crate::session::connection::Connection;
use crate::session::connection::request::{BatchFlow, Request};
use crate::session::connection::state::ConnectionState;
use crate::state::stats::CallReport;
use crate::state::stats::CauseKind;
use crate::state::stats::monitored_calls::MonitoredCall;
use crate::util::parse::number;

/// Runs MONITOR. The caller ensures that all earlier requests of the connection have finished.
pub(crate) fn start(
    connection: &mut Connection,
    subscriber: &mut Subscriber,
    node: &Node,
    request: Request<'_>,
) {
    // As in Redis, a second MONITOR has no reply.
    if std::mem::replace(&mut connection.session.is_monitor, true) {
        return;
    }
    subscriber.add_monitor_channel(connection, monitor::CHANNEL);
    subscriptions::confirm(connection, node, request, BytesMut::from("+OK\r\n"));
}

/// Returns an error if a client in MONITOR mode sends a command that reads keys, changes keys or publishes.
pub(crate) fn check(session: &Session, spec: &Spec) -> Result<(), Error> {
    if session.is_monitor && (spec.flags.contains(Flags::READ) || spec.has_effects()) {
        return Err(Error::Other("ERR Replica can't interact with the keyspace".to_owned()));
    }
    Ok(())
}

/// Sends the requests of one connection to the clients that run MONITOR.
#[derive(Default)]
pub(crate) struct MonitorFeed {
    /// True if [`Self::show`] has already handled the current request for MONITOR. A request that cannot start yet is dispatched again
    /// later, and this flag keeps it from appearing twice.
    pub(crate) has_seen_request: bool,
}

impl MonitorFeed {
    /// Sends a request that is about to run to the MONITOR clients. Returns `BatchFlow::Hold` if the request must be dispatched again
    /// later, for example because the pub/sub queues are full.
    ///
    /// If `is_shown_later` is true, nothing is sent now: the request is part of a transaction, and appears when EXEC has run.
    pub(crate) fn show(
        &mut self,
        connection: &Connection,
        node: &Node,
        request: &Request<'_>,
        is_shown_later: bool,
    ) -> BatchFlow {
        let Request { spec, args, .. } = *request;
        let broker = &node.pubsub.broker;
        if self.has_seen_request || !broker.has_monitors() {
            return BatchFlow::Continue;
        }
        let session = &connection.session;
        let is_idle = connection.shared.is_idle();
        // The commands of an earlier script have to be shown first, and with the database that is selected now.
        if !is_idle && find(session.command.as_bytes()).is_some_and(Spec::runs_other_commands) {
            return BatchFlow::Hold;
        }
        if broker.is_full() {
            if is_idle {
                barrier::wait_for(
                    &connection.shared,
                    Some(CauseKind::Subscribers),
                    async |shared| shared.node.pubsub.broker.room().await,
                );
            }
            return BatchFlow::Hold;
        }
        if spec.runs_other_commands() {
            connection.update_record();
        }
        if !is_shown_later
            && check(session, spec).is_ok()
            && subscriptions::check(session, spec).is_ok()
            && let Some(call) = MonitoredCall::new(spec, args, false)
        {
            // As in Redis, SELECT is shown in the database that it selects.
            let selected = args
                .get(1)
                .filter(|_| spec.node_command() == Some(NodeCommand::Select))
                .and_then(number);
            let db = selected.and_then(Db::new).unwrap_or(request.db);
            monitor::publish(broker, &call, db, &session.remote);
        }
        self.has_seen_request = true;
        BatchFlow::Continue
    }
}

/// Sends one command to the MONITOR clients. It is used for EXEC, and for a transaction's commands without keys.
pub(super) fn show_command(shared: &ConnectionState, spec: &Spec, args: Args<'_>) {
    let node = &shared.node;
    if node.pubsub.broker.has_monitors() {
        let call = MonitoredCall::new(spec, args, false);
        monitor::publish_all(&node.pubsub.broker, &node.clients, shared.client_id, &call);
    }
}

/// Sends a transaction's commands with keys to the MONITOR clients. The nodes that ran these commands have listed them in `report`,
/// and this call empties that list.
pub(super) fn show_reported(shared: &ConnectionState, report: &mut CallReport) {
    let node = &shared.node;
    if let Some(nested) = report.nested.as_mut().filter(|it| !it.monitored.is_empty()) {
        let calls = std::mem::take(&mut nested.monitored);
        monitor::publish_all(&node.pubsub.broker, &node.clients, shared.client_id, &calls);
    }
}
