//! Answers the `CALL` frames of a link, which carry typed requests.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use annulet_net::clock;

use crate::node::Node;
use crate::peer::forwarded::deferred_replies::{DeferredReplies, spawn};
use crate::peer::link::wire::CallFrame;
use crate::peer::requests::RenewWorkspaces;
use crate::peer::requests::scripts::{
    FlushScripts, GetScripts, KillScripts, ListScripts, LongestFunction, StoreScript,
};
use crate::peer::requests::{
    AcquireLeases, AnnounceSwitch, AppliedVersion, ApplyCopy, CheckSettings, CountDatabases,
    CountReplicas, DiskRequest, Gather, PeerRequest, RecallLeases, RenewLeases, Scan, codec,
};

/// Decodes a request that another node has sent in a `CALL` message, and starts its handler. Returns `None` if the type of the request
/// is unknown or its body is malformed.
///
/// `has_expired` is true if the network has delayed the message for too long. A request that could undo newer work, such as a flush,
/// is then declined.
pub(super) fn serve(
    node: &Arc<Node>,
    call: CallFrame<'_>,
    has_expired: bool,
    deferred: &Rc<DeferredReplies>,
) -> Option<()> {
    let serve = match call.name {
        AcquireLeases::NAME => serve_as::<AcquireLeases>,
        AnnounceSwitch::NAME => serve_as::<AnnounceSwitch>,
        AppliedVersion::NAME => serve_as::<AppliedVersion>,
        ApplyCopy::NAME => serve_as::<ApplyCopy>,
        CheckSettings::NAME => serve_as::<CheckSettings>,
        CountDatabases::NAME => serve_as::<CountDatabases>,
        CountReplicas::NAME => serve_as::<CountReplicas>,
        DiskRequest::NAME => serve_as::<DiskRequest>,
        FlushScripts::NAME => serve_as::<FlushScripts>,
        Gather::NAME => serve_as::<Gather>,
        GetScripts::NAME => serve_as::<GetScripts>,
        RenewWorkspaces::NAME => serve_as::<RenewWorkspaces>,
        KillScripts::NAME => serve_as::<KillScripts>,
        ListScripts::NAME => serve_as::<ListScripts>,
        LongestFunction::NAME => serve_as::<LongestFunction>,
        RecallLeases::NAME => serve_as::<RecallLeases>,
        RenewLeases::NAME => serve_as::<RenewLeases>,
        Scan::NAME => serve_as::<Scan>,
        StoreScript::NAME => serve_as::<StoreScript>,
        _ => return None,
    };
    serve(node, call, has_expired, deferred)
}

fn serve_as<R: PeerRequest>(
    node: &Arc<Node>,
    call: CallFrame<'_>,
    has_expired: bool,
    deferred: &Rc<DeferredReplies>,
) -> Option<()> {
    let id = call.id;
    let request: R = codec::decode(call.body)?;
    if has_expired && request.expires() {
        deferred.decline_expired(id, 1);
    } else if R::MAY_WAIT {
        let node = Arc::clone(node);
        spawn(deferred, async move |deferred| {
            // Cancelling is safe: the sender has given up, so it already assumes that any part of the request may have run.
            deferred.while_wanted(id, answer(&node, id, request, deferred)).await;
        });
    } else {
        // The handler never waits, so one poll finishes it, and nothing has to wake it.
        let answering = pin!(answer(node, id, request, deferred));
        let poll = answering.poll(&mut Context::from_waker(Waker::noop()));
        debug_assert!(poll.is_ready(), "the handler of {} waits, so it needs MAY_WAIT", R::NAME);
    }
    Some(())
}

/// Runs the handler of a request from another node, and queues the response for sending to that node.
async fn answer<R: PeerRequest>(node: &Node, id: u64, request: R, deferred: &DeferredReplies) {
    let began_ms = clock::boot_millis();
    let outcome = request.handle(node, |part| deferred.add_part(id, &codec::encode(&part))).await;
    deferred.explain_call(node, id, began_ms);
    match outcome {
        Ok(response) => deferred.respond(id, &codec::encode(&response)),
        Err(error) => deferred.respond_with_error(id, &error),
    }
}
