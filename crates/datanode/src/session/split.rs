//! A command with keys of several owners: split into one part per owner, run in parallel, merged into one reply.
//!
//! Each owner runs its part atomically. So a command whose slots are all on one node is atomic, unless it is so large
//! that it runs in stretches: see [`super::chunked`].

use std::ops::Range;
use std::rc::Rc;

use annulet_commands::Keys;
use annulet_net::clock;
use annulet_resp::{Args, Error, OwnedArgs, Progress, Reply, RequestParser, write_request};
use annulet_ring::Slot;
use annulet_store::UnixMillis;
use bytes::BytesMut;

use super::forward;
use super::frame::{RequestHead, Route};
use super::merge::MergedReply;
use super::order::Command;
use super::owners::{OwnerGroups, by_owner};
use super::retry::{DeadlineRenewals, WaitReason};
use super::shared::ConnectionState;
use crate::exec::call::Slots;
use crate::exec::offload::CommitDeadline;
use crate::exec::run::{KeysCommand, Ran};
use crate::exec::{offload, run};
use crate::peer::wire::{Forward, LIMITS};
use crate::peer::{Link, PeerResponse, PendingResponse, exchange};
use crate::state::stats;
use crate::util::notify;

/// Indices among the keys of the command.
type KeyIndices = Vec<usize>;

/// Runs a command that holds all its lanes, and sets its reply.
pub(super) fn spawn(shared: &Rc<ConnectionState>, command: Rc<Command>) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut parser = RequestParser::new(LIMITS);
        if let Ok(Progress::Request { .. }) = parser.parse(&command.request) {
            let args = parser.args(&command.request);
            run(&shared, &command, args).await;
        }
        shared.release(&command);
    });
}

/// A command that is being split.
pub(super) struct SplitRequest<'a> {
    pub(super) head: RequestHead,
    pub(super) args: Args<'a>,
    /// The deadline of the parts, in boot milliseconds.
    pub(super) deadline: u64,
}

async fn run(shared: &ConnectionState, command: &Command, args: Args<'_>) {
    let Command { place, head, .. } = *command;
    let split = SplitRequest { head, args, deadline: command.deadline.get() };
    let mut out = BytesMut::new();
    match run_parts(shared, &split, 0..split.keys()).await {
        Ok(merged) => merged.write(&mut Reply::new(&mut out, head.version)),
        Err(error) => return shared.fail(place, head.version, &error),
    }
    shared.replies.borrow_mut().fill(place, &out);
    let (now, timeout_ms) = (clock::boot_millis(), shared.node.config.forward_timeout_ms);
    if now + timeout_ms / 2 >= split.deadline {
        // The time for which the command has waited does not count for those behind it.
        shared.order.borrow_mut().extend(command, now + timeout_ms);
    }
}

/// Runs the command for some of its keys, on all their owners concurrently.
pub(super) async fn run_parts(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    keys: Range<usize>,
) -> Result<MergedReply, Error> {
    let mut split = SplitRequest { ..*split };
    let mut merged = MergedReply::new(&split.head.spec.run, keys.clone());
    let mut todo: KeyIndices = keys.clone().collect();
    let mut changes = shared.node.changes();
    let mut renewals = DeadlineRenewals::default();
    loop {
        changes.mark_unchanged();
        let SplitAttempt { left, obstacle, refusal } =
            round(shared, &split, &todo, &mut merged).await?;
        todo = left;
        let ran = keys.end - todo.len();
        if let Some(error) = refusal {
            return Err(split.failure(ran, error));
        }
        let Some(&first) = todo.first() else { return Ok(merged) };
        let deadline = split.deadline;
        let until = match obstacle {
            WaitReason::Unreachable(_) => {
                deadline.min(clock::boot_millis() + forward::RETRY_PAUSE_MS)
            }
            WaitReason::Closed | WaitReason::Promised | WaitReason::NoOwner => deadline,
        };
        notify::for_change(&mut changes, until).await;
        if clock::boot_millis() >= deadline {
            if renewals.grant(&shared.node, split.slot(first), &obstacle) {
                split.renew_deadline(shared);
                continue;
            }
            return Err(split.failure(ran, obstacle.error(split.slot(first))));
        }
    }
}

/// The outcome of trying all remaining keys once.
struct SplitAttempt {
    /// The keys for which the command has not run.
    left: KeyIndices,
    obstacle: WaitReason,
    /// The error reply of an owner, such as `-OOM`.
    refusal: Option<Error>,
}

/// Tries all remaining keys once, and waits for all owners.
async fn round(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    todo: &[usize],
    merged: &mut MergedReply,
) -> Result<SplitAttempt, Error> {
    let spec = split.head.spec;
    let keys = todo.iter().map(|&key| (split.slot(key), key));
    let OwnerGroups { here, there, nowhere: mut left } =
        by_owner::<KeyIndices, usize>(shared, keys);
    let mut obstacle = WaitReason::NoOwner;
    let (mut sent, mut replies) = (Vec::new(), Vec::new());
    for (route, keys) in there {
        sent.push((split.send(shared, route, &keys), keys));
    }
    if !here.is_empty() {
        match split.run_here(shared, &here).await {
            Some(reply) => replies.push((here, Vec::from(reply))),
            None => {
                left.extend(here);
                obstacle = WaitReason::Closed;
            }
        }
    }
    for (answer, keys) in sent {
        match answer.word().await {
            PeerResponse::Reply(reply) => replies.push((keys, reply)),
            PeerResponse::NotHere | PeerResponse::Gathered(..) => {
                left.extend(keys);
                obstacle = WaitReason::Closed;
            }
            PeerResponse::Unknown(reason, _) if spec.is_write() => {
                return Err(forward::unknown(spec, &reason));
            }
            PeerResponse::Unsent(reason) | PeerResponse::Unknown(reason, _) => {
                left.extend(keys);
                obstacle = WaitReason::Unreachable(reason);
            }
        }
    }
    let mut refusal = None;
    for (keys, reply) in replies {
        if let Err(error) = merged.add(&keys, &reply) {
            left.extend(keys);
            refusal.get_or_insert(error);
        }
    }
    left.sort_unstable();
    Ok(SplitAttempt { left, obstacle, refusal })
}

/// Sends a command to the owner of its slots.
pub(super) fn send(
    shared: &ConnectionState,
    route: Route<Rc<Link>>,
    (head, deadline): (RequestHead, u64),
    args: Args<'_>,
) -> PendingResponse {
    let mut request = BytesMut::new();
    write_request(&mut request, args.iter());
    stats::add(&shared.node.stats.forwarded, 1);
    exchange(&route.owner, deadline, |id, out| {
        Forward {
            id,
            db: head.db,
            version: head.version,
            budget_ms: deadline.saturating_sub(clock::boot_millis()),
            topology: route.topology,
            count: 1,
            requests: &request,
        }
        .encode(out);
    })
}

impl SplitRequest<'_> {
    /// Returns the error of the whole command when it has run for `ran` keys, and a part has failed with `error`. That error says
    /// that nothing was changed, which may not be true of the whole command.
    fn failure(&self, ran: usize, error: Error) -> Error {
        if ran == 0 || !self.head.spec.is_write() {
            return error;
        }
        let keys = self.keys();
        let reason =
            format!("The command ran for {ran} of its {keys} keys; for the others: {error}");
        Error::Indeterminate { reason }
    }

    /// Sends the part with these keys to their owner.
    fn send(
        &self,
        shared: &ConnectionState,
        route: Route<Rc<Link>>,
        keys: &[usize],
    ) -> PendingResponse {
        send(shared, route, (self.head, self.deadline), self.part(keys).as_args())
    }

    /// Runs the part with these keys on this node. `None` if it has not run.
    async fn run_here(&self, shared: &ConnectionState, keys: &[usize]) -> Option<BytesMut> {
        let head = self.head;
        let part = self.part(keys);
        let args = part.as_args();
        let slots: Slots = run::slots_of(head.spec, head.db, args);
        let now = UnixMillis(clock::unix_millis());
        let mut out = BytesMut::new();
        let command = KeysCommand::of(head.spec)?;
        let (at, reply) = ((head.db, now), (&mut out, head.version));
        let mut ran = run::run_keys_apart(&shared.node, command, at, args, &slots, reply);
        if ran == Ran::Long {
            let (at, until) = ((head.db, head.version), CommitDeadline::ever());
            (ran, out) = offload::run(&shared.node, command, slots, part, at, &until).await;
        }
        let Ran::Done(lookups) = ran else { return None };
        shared.node.stats.look(lookups);
        if lookups.published > 0 {
            shared.node.channels.arrived(lookups.published).await;
        }
        Some(out)
    }

    /// Returns the command with only some of its keys.
    pub(super) fn part(&self, keys: &[usize]) -> OwnedArgs {
        let args = self.args;
        let (first, step) = key_layout(self.head.spec.keys);
        let kept = keys
            .iter()
            .flat_map(|key| (0..step).map(move |offset| args.at(first + key * step + offset)));
        std::iter::once(args.name()).chain(kept).collect()
    }

    /// Gives the next parts a deadline as long as that of a new command.
    pub(super) fn renew_deadline(&mut self, shared: &ConnectionState) {
        self.deadline = clock::boot_millis() + shared.node.config.forward_timeout_ms;
    }

    /// The number of keys.
    pub(super) fn keys(&self) -> usize {
        self.head.spec.keys.positions(self.args).len()
    }

    /// The slot of a key.
    pub(super) fn slot(&self, key: usize) -> Slot {
        let (first, step) = key_layout(self.head.spec.keys);
        self.head.db.slot_of(self.args.at(first + key * step))
    }

    /// The length of a key and of its value in the request.
    pub(super) fn key_bytes(&self, key: usize) -> usize {
        let (first, step) = key_layout(self.head.spec.keys);
        (first + key * step..first + (key + 1) * step).map(|at| self.args.at(at).len()).sum()
    }
}

const fn key_layout(keys: Keys) -> (usize, usize) {
    match keys {
        Keys::Every { first, step } => (first as usize, step as usize),
        // Only commands with keys at equal distances are split.
        _ => (1, 1),
    }
}
