//! Runs a command such as SUNIONSTORE whose sources are in several slots of a sharded database (decision 0090).
//!
//! This node [fetches](super::value_fetch) the values outside the command's *home slot*, and sends them to the owner of that slot
//! together with the request. Only that last step changes anything, so the command may fail or be cancelled at any point.

use std::rc::Rc;

use annulet_commands::home_slot_request;
use annulet_resp::Error;

use super::value_fetch::ValueFetch;
use crate::exec::call::RequestHead;
use crate::session::barrier;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::{self, SplitRequest};

/// Starts a task that runs the command. The connection's earlier requests must have ended, and its later ones wait for the task.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let RequestHead { spec, db, .. } = command.head;
        let args = command.args.as_args();
        let destination = spec.destination(args).map(|key| db.slot_of(key));
        let keys = spec.keys.positions(args).map(|at| args.at(at));
        let keys = keys.filter(|key| Some(db.slot_of(key)) != destination);
        let mut fetch = ValueFetch::begin(shared, db, keys, &command.report).await?;
        let home = destination.or_else(|| fetch.cheapest_home()).ok_or(Error::Syntax)?;
        fetch.skip_slot(home);
        let (spec, mut request) = home_slot_request(spec, args, db, home);
        fetch.append_to(&mut request).await?;
        let split =
            SplitRequest { head: RequestHead { spec, ..command.head }, args: request.as_args() };
        if let MergedReply::Whole(reply) = split::run_in_one_slot(shared, &split, command).await? {
            *out = reply;
        }
        Ok(())
    });
}
