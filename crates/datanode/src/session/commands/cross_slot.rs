//! Runs a command such as SUNIONSTORE whose sources are in several slots of a sharded database (decision 0090).
//!
//! This node [fetches](super::value_fetch) the values outside the command's *home slot*, and sends them to the owner of that slot
//! together with the request. Only that last step changes anything, so the command may fail or be cancelled at any point.

use std::rc::Rc;

use annulet_commands::{SourceRule, home_slot_request, outdated_filter};
use annulet_resp::Error;

use super::value_fetch::ValueFetch;
use crate::exec::call::RequestHead;
use crate::session::barrier::{self, BarrierCommand};
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::{self, SplitRequest};

/// After this many attempts whose filter was outdated, a command fetches whole values, which no concurrent write can disturb.
const FILTERED_ATTEMPTS_MAX: usize = 4;

/// Starts a task that runs the command. The connection's earlier requests must have ended, and its later ones wait for the task.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let mut attempts = 0;
        let reply = loop {
            match attempt(shared, command, attempts < FILTERED_ATTEMPTS_MAX).await {
                Err(error) if error == outdated_filter() => {
                    // This reply proves that no attempt has taken effect. A retry after a failover would get it again.
                    shared.take_in_doubt(command.reply_index);
                    attempts += 1;
                }
                outcome => break outcome?,
            }
        };
        if let MergedReply::Whole(reply) = reply {
            *out = reply;
        }
        Ok(())
    });
}

/// Fetches the sources, and runs the command in its home slot. With `may_filter`, it may fail with [`outdated_filter`].
async fn attempt(
    shared: &ConnectionState,
    command: &BarrierCommand,
    may_filter: bool,
) -> Result<MergedReply, Error> {
    let RequestHead { spec, db, .. } = command.head;
    let args = command.args.as_args();
    let destination = spec.destination(args).map(|key| db.slot_of(key));
    let keys = spec.keys.positions(args).map(|at| args.at(at));
    let foreign_keys = keys.clone().filter(|key| Some(db.slot_of(key)) != destination);
    let mut fetch = ValueFetch::new(shared, db, &command.report);
    if spec.source_rule() == SourceRule::Selection {
        fetch.use_result_of(args);
    }
    fetch.first_pass(foreign_keys).await?;
    let home = destination.or_else(|| fetch.cheapest_home()).ok_or(Error::Syntax)?;
    // An intersection or a difference has its destination, if any, as its first key.
    let sources = keys.skip(destination.is_some().into());
    match spec.source_rule() {
        SourceRule::Intersection if may_filter => fetch.choose_filter(sources, home).await?,
        SourceRule::Difference if may_filter => fetch.choose_filter(sources.take(1), home).await?,
        _ => {}
    }
    fetch.skip_slot(home);
    let (spec, mut request) = home_slot_request(spec, args, db, home);
    fetch.append_to(&mut request).await?;
    let split =
        SplitRequest { head: RequestHead { spec, ..command.head }, args: request.as_args() };
    split::run_for_barrier(shared, &split, command, true).await
}
