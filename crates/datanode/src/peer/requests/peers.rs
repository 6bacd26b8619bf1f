//! Sends typed requests to members of the cluster, and collects their responses.

use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;

use annulet_cluster::message::MemberInfo;
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::SlotSet;

use super::codec;
use super::request::PeerRequest;
use crate::exec::wait_reason::WaitReason;
use crate::node::Node;
use crate::peer::link::client::PeerLinks;
use crate::peer::link::exchange::{PeerResponse, PendingResponse, exchange};
use crate::peer::link::wire::CallFrame;
use crate::state::workers::Worker;
use crate::util::notify;

/// Why an internal request to a node of the cluster has failed.
#[derive(Debug)]
pub(crate) enum AskError {
    /// The request did not run, because it could not be sent. The text gives the reason, for the error reply to the client.
    Unsent(String),
    /// The request did not run, because the network delayed it for too long. It can be sent again at once.
    Expired,
    /// The request may have run, but its response did not arrive. The text gives the reason, for the error reply to the client.
    Unknown(String),
    /// The request has failed with this error at the receiving node, or that node has sent an invalid response.
    Failed(Error),
}

/// Sends internal requests, such as "scan your keys", to the nodes of the cluster over the connections of one worker thread. Every
/// deadline is a time in milliseconds since boot.
///
/// The `ask` methods wait for the responses until the deadline, and can address this node too. The `send` methods reach only other
/// nodes, and return handles that the caller awaits later.
#[derive(Clone, Copy)]
pub(crate) struct Peers<'a> {
    node: &'a Arc<Node>,
    worker: &'a Rc<Worker>,
}

/// The result of [`Peers::send_to_owners`]: the requests that are under way to other nodes, and the slots that this node must handle
/// itself.
pub(crate) struct OwnerRequests<R> {
    /// The slots that this node owns itself.
    pub(crate) local: SlotSet,
    /// One entry for each other node that owns some of the slots: its slots, and the request that was sent to it.
    pub(crate) remote: Vec<(SlotSet, PendingCall<R>)>,
    /// Whether every slot has a known owner.
    pub(crate) are_all_owned: bool,
}

impl<'a> Peers<'a> {
    pub(crate) fn new(node: &'a Arc<Node>, worker: &'a Rc<Worker>) -> Self {
        Self { node, worker }
    }

    /// Returns the other members of the cluster, without those that are marked as out of service.
    pub(crate) fn others(self) -> Vec<MemberInfo> {
        let me = self.node.topology.me();
        let view = self.node.topology.view();
        view.members_in_service().filter(|member| member.node != me).cloned().collect()
    }

    /// Returns the usual deadline for a request that is sent now, which is `forward_timeout_ms` from now.
    pub(crate) fn usual_deadline(self) -> u64 {
        clock::boot_millis() + self.node.settings.initial.forward_timeout_ms
    }

    /// Sends `request` to all `members` at the same time, and returns their responses in the order of `members`. This node may be one
    /// of them.
    pub(crate) async fn ask_members<R: PeerRequest + Clone>(
        self,
        members: &[&MemberInfo],
        request: R,
        deadline: u64,
    ) -> Vec<Result<R::Response, AskError>> {
        let me = self.node.topology.me();
        // All requests are sent before the first wait, so that a silent member takes no time from the others.
        let send = |member: &MemberInfo| {
            (member.node != me).then(|| self.send(member, &request, deadline))
        };
        let calls: Vec<_> = members.iter().map(|member| send(member)).collect();
        let mut responses = Vec::new();
        for call in calls {
            responses.push(match call {
                Some(call) => by_deadline(deadline, call.response()).await,
                None => by_deadline(deadline, self.handle_locally(request.clone())).await,
            });
        }
        responses
    }

    /// Asks the owners of `slots` at the same time, and returns one result for each owner.
    ///
    /// `request_for` builds the request for the slots of one owner. If some slots have no owner, the results include an error for them.
    pub(crate) async fn ask_owners<R: PeerRequest>(
        self,
        slots: &SlotSet,
        deadline: u64,
        request_for: impl Fn(SlotSet) -> R,
    ) -> Vec<Result<R::Response, AskError>> {
        let OwnerRequests { local, remote, are_all_owned } =
            self.send_to_owners(slots, deadline, |slots, _| request_for(slots));
        let mut responses = Vec::new();
        if !are_all_owned {
            responses.push(Err(AskError::Unsent("a slot has no owner".to_owned())));
        }
        if !local.is_empty() {
            responses.push(by_deadline(deadline, self.handle_locally(request_for(local))).await);
        }
        for (_, call) in remote {
            responses.push(by_deadline(deadline, call.response()).await);
        }
        responses
    }

    /// Sends a request to all other members that are in service. Returns the responses that arrive within `forward_timeout_ms`, and
    /// ignores failures.
    ///
    /// If a member declines the request because the network delayed it for too long, the request is sent again. That is safe, because
    /// it did not run.
    pub(crate) async fn broadcast<R: PeerRequest>(self, request: &R) -> Vec<R::Response> {
        let mut remaining = self.others();
        let mut responses = Vec::new();
        while !remaining.is_empty() {
            let send = |member| (self.send(&member, request, self.usual_deadline()), member);
            let calls: Vec<_> = remaining.drain(..).map(send).collect();
            for (call, member) in calls {
                match call.response().await {
                    Err(AskError::Expired) => remaining.push(member),
                    response => responses.extend(response.ok()),
                }
            }
        }
        responses
    }

    /// Sends a request to another node, and returns a handle for awaiting the response. Each partial response restarts the timeout.
    pub(crate) fn send<R: PeerRequest>(
        self,
        member: &MemberInfo,
        request: &R,
        deadline: u64,
    ) -> PendingCall<R> {
        let link = self.worker.local::<PeerLinks>().to(self.node, self.worker, member);
        let pending = exchange(&link, deadline, !request.expires(), |id, out| {
            CallFrame { id, name: R::NAME, body: &codec::encode(request) }.encode(out);
        });
        PendingCall { pending, request: PhantomData }
    }

    /// Sends a request to each other node that owns some of `slots`.
    ///
    /// `request_for` builds the request for one owner. It gets that owner's slots, and the version of the topology that was used to
    /// find the owner.
    pub(crate) fn send_to_owners<R: PeerRequest>(
        self,
        slots: &SlotSet,
        deadline: u64,
        request_for: impl Fn(SlotSet, u64) -> R,
    ) -> OwnerRequests<R> {
        // One view decides about all slots, so that each slot goes to exactly one node.
        let view = self.node.topology.view();
        let me = self.node.topology.me();
        let mut sent =
            OwnerRequests { local: SlotSet::new(), remote: Vec::new(), are_all_owned: true };
        let mut unowned = slots.clone();
        let summary = self.node.topology.summary(&view);
        for owner in summary.owners.iter().filter(|it| it.slots.intersects(slots)) {
            let mut slots = slots.clone();
            slots.intersect_with(&owner.slots);
            unowned.difference_with(&slots);
            let first = slots.iter().next();
            if owner.node == me {
                sent.local = slots;
            } else if let Some(member) = first.and_then(|slot| view.owner_member(slot)) {
                let call = self.send(member, &request_for(slots.clone(), view.version()), deadline);
                sent.remote.push((slots, call));
            } else {
                sent.are_all_owned = false;
            }
        }
        sent.are_all_owned &= unowned.is_empty();
        sent
    }

    async fn handle_locally<R: PeerRequest>(self, request: R) -> Result<R::Response, AskError> {
        request.handle(self.node, drop).await.map_err(AskError::Failed)
    }
}

/// Waits for a response until the deadline. A response that has already arrived is returned even after the deadline.
async fn by_deadline<T>(
    deadline: u64,
    response: impl Future<Output = Result<T, AskError>>,
) -> Result<T, AskError> {
    let response = tokio::time::timeout(notify::until(deadline), response).await;
    response.unwrap_or_else(|_| Err(AskError::Unknown("a node does not answer".to_owned())))
}

/// A handle for the response to a request that was sent to another node. Dropping the handle tells that node to stop working on the
/// request.
pub(crate) struct PendingCall<R> {
    pending: PendingResponse,
    request: PhantomData<R>,
}

impl<R: PeerRequest> PendingCall<R> {
    /// Waits for the response. Use this only for requests that are answered in one piece, without partial responses.
    pub(crate) async fn response(self) -> Result<R::Response, AskError> {
        let (mut parts, outcome) = self.parts().await;
        outcome?;
        parts.pop().ok_or_else(unexpected)
    }

    /// Waits until the request has finished or failed. Returns all parts of the response that have arrived, and an error if the final
    /// part is missing.
    ///
    /// If the error is [`AskError::Unknown`], the earlier parts are still returned. The work that those parts describe was certainly
    /// done.
    pub(crate) async fn parts(self) -> (Vec<R::Response>, Result<(), AskError>) {
        let (parts, outcome) = match self.pending.response().await {
            PeerResponse::Answer(parts) => (parts, Ok(())),
            PeerResponse::Unknown { reason, parts, .. } => (parts, Err(AskError::Unknown(reason))),
            PeerResponse::NotRun(WaitReason::Unreachable(reason)) => {
                (Vec::new(), Err(AskError::Unsent(reason)))
            }
            PeerResponse::NotRun(WaitReason::Overloaded) => (Vec::new(), Err(AskError::Expired)),
            PeerResponse::Reply(failed) => (Vec::new(), Err(AskError::Failed(failed.to_error()))),
            PeerResponse::NotRun(_) => (Vec::new(), Err(unexpected())),
        };
        match parts.into_iter().map(|part| codec::decode(&part)).collect() {
            Some(parts) => (parts, outcome),
            None => (Vec::new(), outcome.and(Err(unexpected()))),
        }
    }
}

fn unexpected() -> AskError {
    AskError::Failed(Error::Other("ERR unexpected reply from another node".to_owned()))
}
