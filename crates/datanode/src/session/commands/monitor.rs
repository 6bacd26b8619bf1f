//! Shows the requests of a connection to the monitors. The commands within a script or a transaction follow with its report.

use annulet_commands::{Run, Spec, Transaction, find};

use super::{subscriptions, transaction};
use crate::node::Node;
use crate::session::Connection;
use crate::session::batch::BatchFlow;
use crate::session::connection::state::Request;
use crate::state::stats::monitored_calls::MonitoredCall;
use crate::util::parse::number;

impl Connection {
    /// Shows a request that is about to be dispatched, once however often it is held.
    pub(crate) fn feed_monitors(&mut self, node: &Node, request: &Request<'_>) -> BatchFlow {
        let Request { spec, args, .. } = *request;
        if self.has_fed_monitors || !node.pubsub.broker.has_monitors() {
            return BatchFlow::Continue;
        }
        let is_idle = self.shared.is_idle();
        // The commands of an earlier script come first, and need the database that is selected now.
        if !is_idle && find(self.session.command.as_bytes()).is_some_and(Spec::runs_other_commands)
        {
            return BatchFlow::Hold;
        }
        if node.pubsub.broker.is_full() {
            if is_idle {
                subscriptions::pause(&self.shared, async |channels| channels.room().await);
            }
            return BatchFlow::Hold;
        }
        if spec.runs_other_commands() {
            self.update_record();
        }
        // Queued commands are shown when they have run, and EXEC after them.
        let is_shown_later = self.queue.as_ref().is_some_and(|queue| match spec.run {
            Run::Transaction(Transaction::Exec) => !queue.is_aborted,
            Run::Transaction(step) => step == Transaction::Unwatch,
            _ => !transaction::runs_at_once(spec),
        });
        if !is_shown_later
            && self.check_subscribed(spec).is_ok()
            && let Some(call) = MonitoredCall::new(spec, args, false)
        {
            // As in Redis, SELECT is shown in the database that it selects.
            let selected = args.get(1).filter(|_| spec.name == "select").and_then(number);
            let db = selected.and_then(|it| request.db.sibling(it)).unwrap_or(request.db);
            crate::pubsub::monitor::publish(&node.pubsub.broker, &call, db, &self.session.remote);
        }
        self.has_fed_monitors = true;
        BatchFlow::Continue
    }
}
