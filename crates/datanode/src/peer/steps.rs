//! Sends the [steps](Step) of a commit to the owners of their slots. This node may be one of them.

use std::rc::Rc;
use std::sync::Arc;

use annulet_cluster::view::View;
use annulet_commands::COMMIT_STEP;
use annulet_net::clock;
use annulet_resp::{OwnedArgs, Version, write_request};
use annulet_ring::Slot;
use annulet_store::{CommitAttempt, Db};
use bytes::BytesMut;

use super::durability;
use super::link::client::PeerLinks;
use super::link::exchange::{PeerResponse, PendingResponse, exchange};
use super::link::wire::forward::ForwardRequest;
use super::requests::Peers;
use super::requests::scripts::fetch_and_offload;
use crate::exec::call::{NotRun, OwnedCall, RequestHead, Slots, slots_of};
use crate::exec::key_locks::Wakeups;
use crate::exec::run;
use crate::exec::step::{Decision, FinishAction, Step};
use crate::exec::wait_reason::WaitReason;
use crate::node::Node;
use crate::peer::PeerLink;
use crate::state::clients::reply_room::{ReplyPriority, UNLIMITED_WINDOW};
use crate::state::stats;
use crate::state::workers::Worker;

/// A node is quiet when it has sent no answer for this many milliseconds.
const QUIET_MS: u64 = 20;

/// For how long an attempt's origin may trust that an anchor without a decision has never had one, in milliseconds. Other nodes remove a
/// decision only after twice this time.
pub(crate) const DECISION_TRUSTED_MS: u64 = 30_000;

/// The initial size of the buffer for the request or the reply of one step, in bytes.
const BUFFER_BYTES: usize = 512;

/// The usual bytes around an argument in a request.
const ARGUMENT_FRAMING_BYTES: usize = 8;

/// Sends steps over the links of one worker thread.
#[derive(Clone, Copy)]
pub(crate) struct StepSender<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) worker: &'a Rc<Worker>,
    /// See [`Call::tracker_id`](crate::exec::call::Call::tracker_id).
    pub(crate) tracker_id: u64,
}

/// A step whose [outcome](StepSender::outcome) can be awaited.
pub(crate) enum SentStep {
    /// The step runs on this node when its outcome is awaited. It may wait for its slots until the boot time in milliseconds.
    Local(OwnedCall, u64),
    Remote(PendingResponse),
    /// The step's slots have no owner.
    Unowned,
}

impl StepSender<'_> {
    /// Sends a command as a step to the owner of `slot` in `view`. It may wait there for `wait_ms`.
    pub(crate) fn send<'x>(
        self,
        (view, slot): (&View, Slot),
        (head, step): (RequestHead, Step),
        args: impl ExactSizeIterator<Item = &'x [u8]> + Clone,
        wait_ms: u64,
    ) -> SentStep {
        let Self { node, worker, tracker_id } = self;
        let Some(owner) = view.owner_member(slot) else { return SentStep::Unowned };
        let now_ms = clock::boot_millis();
        if node.topology.is_me(&owner.node) {
            let call = OwnedCall::new(head, args.collect::<OwnedArgs>());
            let call = OwnedCall { step: Some(Box::new(step)), tracker_id, ..call };
            return SentStep::Local(call, now_ms + wait_ms);
        }
        let bytes: usize = args.clone().map(|arg| arg.len() + ARGUMENT_FRAMING_BYTES).sum();
        let mut request = BytesMut::with_capacity(BUFFER_BYTES + bytes);
        write_request(&mut request, args);
        stats::add(&node.stats.forwarded, 1);
        let link = worker.local::<PeerLinks>().to(node, worker, owner);
        let deadline = now_ms + node.settings.initial.forward_timeout_ms;
        SentStep::Remote(exchange(&link, deadline, true, |id, out| {
            ForwardRequest {
                id,
                db: head.db,
                version: head.version,
                budget_ms: wait_ms,
                // A step has a limit of its own, so that no reply is parked while keys are locked.
                window_bytes: UNLIMITED_WINDOW,
                priority: (ReplyPriority::Urgent, 0),
                topology: view.version(),
                count: 1,
                requests: &request,
                ids: &[],
                step: &step.encode(),
                tracker_id,
                duplicates: &[],
            }
            .encode(out);
        }))
    }

    /// Returns whether the owner of `slot` is another node that has lately left requests unanswered.
    pub(crate) fn is_overdue(self, view: &View, slot: Slot) -> bool {
        self.link(view, slot).is_some_and(|link| link.is_overdue.get())
    }

    /// Returns whether another node owns a slot, and has not shown in the last moment that it runs.
    pub(crate) fn is_quiet(self, view: &View, slot: Slot) -> bool {
        self.link(view, slot)
            .is_some_and(|link| link.answered_ms.get() + QUIET_MS < clock::boot_millis())
    }

    /// Returns the link to the owner of a slot, if that is another node.
    fn link(self, view: &View, slot: Slot) -> Option<Rc<PeerLink>> {
        let owner = view.owner_member(slot).filter(|it| !self.node.topology.is_me(&it.node))?;
        Some(self.worker.local::<PeerLinks>().to(self.node, self.worker, owner))
    }

    /// Waits for the outcome of a step. A reply has passed the reply gate.
    pub(crate) async fn outcome(self, sent: SentStep) -> PeerResponse {
        match sent {
            SentStep::Local(call, deadline) => self.run_local(call, deadline).await,
            SentStep::Remote(pending) => pending.response().await,
            SentStep::Unowned => PeerResponse::NotRun(WaitReason::NoOwner),
        }
    }

    async fn run_local(self, call: OwnedCall, deadline: u64) -> PeerResponse {
        let node = self.node;
        let RequestHead { spec, db, version } = call.head;
        let slots = call.step.as_ref().and_then(|it| it.slots()).map(Slots::from);
        let slots = slots.unwrap_or_else(|| slots_of(spec, db, call.args.as_args()));
        run::prefetch_keys(node, spec, db, call.args.as_args());
        let mut wakeups = Wakeups::new(node, call.step.as_deref());
        let mut since_ms = None;
        loop {
            let mut reply = BytesMut::with_capacity(BUFFER_BYTES);
            let reason =
                match run::execute_buffered(node, &call.call(), &slots, &mut reply, version) {
                    Ok(executed) => {
                        let done =
                            executed.with_reply(reply).pass(&node.pubsub, &node.network, true);
                        return PeerResponse::Reply(done.await);
                    }
                    Err(NotRun::NeedsOffload) => {
                        match fetch_and_offload(node, call.clone(), slots.clone(), || u64::MAX)
                            .await
                        {
                            Ok(done) => return PeerResponse::Reply(done),
                            Err(reason) => reason.into(),
                        }
                    }
                    Err(reason) => WaitReason::from(reason),
                };
            let now_ms = clock::boot_millis();
            match reason {
                WaitReason::Stalled(stall) if now_ms < deadline => {
                    wakeups.wait(Some(stall), deadline).await
                }
                _ => return PeerResponse::NotRun(reason),
            }
            reason.note_delay(node, None, *since_ms.get_or_insert(now_ms));
        }
    }

    /// Sends a step without a command to the owners of `slots`, which are in ascending order. Returns each owner's slots and its step.
    fn send_finish(
        self,
        action: FinishAction,
        attempt: &CommitAttempt,
        slots: &[Slot],
    ) -> Vec<(Vec<Slot>, SentStep)> {
        let view = self.node.topology.view();
        let head = RequestHead { spec: &COMMIT_STEP, db: Db::default(), version: Version::Resp2 };
        // Short enough that the sender has time left to ask a new owner.
        let wait_ms = self.node.settings.initial.forward_timeout_ms / 4;
        let mut slots = slots.to_vec();
        slots.sort_by_cached_key(|slot| *view.owner_index(*slot));
        let owners = slots.chunk_by(|a, b| view.owner_index(*a) == view.owner_index(*b));
        let send = |slots: &[Slot]| {
            let step = Step::Finish { action, attempt: *attempt, slots: slots.to_vec() };
            let args = std::iter::once(COMMIT_STEP.name.as_bytes());
            (slots.to_vec(), self.send((&view, slots[0]), (head, step), args, wait_ms))
        };
        let mut sent: Vec<_> = owners.map(send).collect();
        // A local step begins only when it is awaited, so it must not wait behind another node.
        sent.sort_by_key(|(_, step)| !matches!(step, SentStep::Local(..)));
        sent
    }

    /// Sends APPLY or RELEASE once, and removes the slots that confirm it from `slots`, which are in ascending order.
    ///
    /// # Errors
    /// One of the slots that are left, and the reason.
    pub(crate) async fn finish(
        self,
        action: FinishAction,
        attempt: &CommitAttempt,
        slots: &mut Vec<Slot>,
    ) -> Result<(), (Slot, WaitReason)> {
        let mut outcome = Ok(());
        for (mut owned, sent) in self.send_finish(action, attempt, &std::mem::take(slots)) {
            if let Err(reason) = confirmed(self.outcome(sent).await) {
                outcome = Err((owned[0], reason));
                slots.append(&mut owned);
            }
        }
        slots.sort_unstable();
        outcome
    }

    /// Sends ASK. Returns the decision, or `None` if the attempt has none and never will. The decision of a move is durable then (R42).
    ///
    /// # Errors
    /// Why the anchor has not answered.
    pub(crate) async fn ask(self, attempt: &CommitAttempt) -> Result<Option<Decision>, WaitReason> {
        if attempt.is_move {
            if self.ask_once(attempt).await?.is_none() {
                return Ok(None);
            }
            // The wait covers the decision, unless a failure has undone that meanwhile. The second ASK would show it.
            durability::wait(self.node, Peers::new(self.node, self.worker), attempt.anchor).await?;
        }
        self.ask_once(attempt).await
    }

    async fn ask_once(self, attempt: &CommitAttempt) -> Result<Option<Decision>, WaitReason> {
        let (_, sent) = self.send_finish(FinishAction::Ask, attempt, &[attempt.anchor]).remove(0);
        let reply = confirmed(self.outcome(sent).await)?;
        if reply == b"$-1\r\n"[..] {
            return Ok(None);
        }
        let payload = reply.splitn(2, |byte| *byte == b'\n').nth(1);
        let decision = payload.and_then(|it| Decision::decode(it.strip_suffix(b"\r\n")?));
        decision.map(Some).ok_or_else(|| WaitReason::Unreachable("unexpected response".to_owned()))
    }

    /// Removes the decision of an attempt whose participants have all applied it. Nothing waits for that. If it fails, the anchor's owner
    /// removes the decision later.
    pub(crate) fn forget(self, attempt: &CommitAttempt) {
        let slots = [attempt.anchor];
        if let (_, SentStep::Local(call, _)) =
            self.send_finish(FinishAction::Release, attempt, &slots).remove(0)
        {
            let reply = &mut BytesMut::new();
            drop(run::execute_buffered(self.node, &call.call(), &slots, reply, Version::Resp2));
        }
    }
}

/// Returns the reply to a step that nothing refuses, or why the step has to be repeated.
fn confirmed(response: PeerResponse) -> Result<BytesMut, WaitReason> {
    match response {
        PeerResponse::Reply(done) if done.reply.starts_with(b"-") => {
            Err(WaitReason::Unreachable(done.to_error().to_string()))
        }
        PeerResponse::Reply(done) => Ok(done.reply),
        PeerResponse::NotRun(reason) => Err(reason),
        PeerResponse::Unknown { reason, .. } => Err(WaitReason::Unreachable(reason)),
        PeerResponse::Answer(_) => Err(WaitReason::Unreachable("unexpected response".to_owned())),
    }
}
