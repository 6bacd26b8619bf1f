//! Coordinates an *interactive transaction*, whose later commands depend on the replies to earlier ones (R39).
//!
//! That is a script, or a command such as RENAME with keys in several slots, or a MULTI that has one of those. Its
//! [commands](crate::exec::interactive) run on this node, and each of their calls is an EXECUTE. The workspaces are then committed like the
//! parts of any other transaction. After an obstacle the attempt releases its locks, and the commands run again from the start.
//!
//! Time stands still for the commands (R41). Usually nothing that they have seen expires before the commit, and then any moment fits their
//! results. Otherwise, and if they call TIME, they run again at a [fixed time](FixedTime). That has to lie ahead, because the owners keep
//! neither expired keys nor former values.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::view::View;
use annulet_commands::{
    COMMIT_STEP, CallMode, CommandTable, Flags, Group, OwnerAnswer, OwnerRequest, READ_PARTS, Run,
    abort_reason, no_script, resolve, scripts_named_by,
};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Reply};
use annulet_ring::Slot;
use annulet_store::{CommitAttempt, UnixMillis};
use bytes::BytesMut;

use super::attempt::release;
use super::{CommitCaller, EXEC, Obstacle, Parts, Transaction};
use crate::exec::call::{OwnedCall, RequestHead};
use crate::exec::interactive::{self, InteractiveResult, InteractiveRun, Suspension};
use crate::exec::step::{FixedTime, Step};
use crate::exec::wait_reason::WaitReason;
use crate::peer::requests::RenewWorkspaces;
use crate::peer::{durability, scripts};
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::session::routing::split::SplitRequest;
use crate::session::routing::{scan, scatter_gather};
use crate::state::slots::busy::OffloadedCall;
use crate::state::slots::transactions::{Renewal, WORKSPACE_LEASE_MS};
use crate::state::stall::Stall;
use crate::state::stats::{self, CallReport, STEP_KEYS_MAX};
use crate::util::time_slice::TimeSlice;

/// A transaction counts as slow if an owner has a longer reply for it, in bytes.
const FAST_REPLY_BYTES_MAX: u64 = 1024 * 1024;

/// How often an attempt renews its workspaces. A node that does not answer makes that twice as long.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(WORKSPACE_LEASE_MS / 5);

/// The attempts of one interactive transaction.
struct Coordinator<'a, 'r> {
    transaction: Transaction<'a, 'r>,
    call: Arc<OwnedCall>,
    /// Whether the commands need a thread of their own.
    is_slow: bool,
    /// The slots in which the transaction may have a place in the queue, or a workspace that is not needed.
    leftovers: BTreeSet<Slot>,
    /// The slots in which the current attempt has a workspace, each with whether it has written there.
    workspaces: BTreeMap<Slot, bool>,
    /// The first keys that the calls of the current attempt have used, for the learning of key groups.
    touched: Vec<Vec<u8>>,
    /// For how many milliseconds the commands of the current attempt have run, without their calls.
    computed_ms: u64,
    /// How far the time of each attempt lies ahead of its beginning, in milliseconds. `None` while the transaction needs no fixed time.
    lead_ms: Option<u64>,
    /// The time of the commands of the current attempt.
    time: UnixMillis,
}

/// Runs a request as an interactive transaction, and returns its reply. The statistics of its last attempt are stored in `report`. The
/// transaction commits only if `is_wanted` holds at that moment.
///
/// This future must not be dropped, because its keys would stay locked for seconds.
///
/// # Errors
/// `-INDETERMINATE` if the transaction may have committed. After any other error it has had no effect.
pub(crate) async fn run(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<BytesMut, Error> {
    let SplitRequest { head, args } = *split;
    let named = scripts_named_by(&CommandTable, head.spec, args);
    let is_evalsha = !named.is_empty() && head.spec.group == Group::Scripting;
    // Held until the end, so that the cache does not evict them.
    let scripts = scripts::fetch(&shared.node, named).await;
    if is_evalsha && scripts.is_empty() {
        return Err(no_script());
    }
    let call =
        OwnedCall { tracker_id: shared.tracker_id.get(), ..OwnedCall::new(head, args.to_owned()) };
    let mut coordinator = Coordinator {
        transaction: Transaction::new(shared, retry, CommitCaller::Barrier(FAST_REPLY_BYTES_MAX)),
        call: Arc::new(call),
        is_slow: false,
        leftovers: BTreeSet::new(),
        workspaces: BTreeMap::new(),
        touched: Vec::new(),
        computed_ms: 0,
        lead_ms: None,
        time: UnixMillis(0),
    };
    let state = &shared.node.slots.transactions;
    let outcome = loop {
        match coordinator.attempt(report, is_wanted).await.transpose() {
            Some(outcome) => break outcome,
            None => stats::add(&state.restarts, 1),
        }
    };
    stats::add(&state.commits, outcome.is_ok().into());
    shared.node.stats.group_samples.add_step(head.spec, head.db, args, &coordinator.touched);
    match head.spec.flags.contains(Flags::TRANSACTION_PARTS) {
        true => outcome,
        false => outcome.map_err(abort_reason),
    }
}

impl Coordinator<'_, '_> {
    /// Makes one attempt. Returns `None` when the next one may begin.
    async fn attempt(
        &mut self,
        report: &RefCell<CallReport>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Option<BytesMut>, Error> {
        let shared = self.transaction.shared;
        self.begin_with_present_group();
        let mut progress_ms = clock::boot_millis();
        let permit = interactive::admit(&shared.node, &shared.worker, self.is_slow).await;
        let offloaded = self.is_slow.then(|| Arc::new(OffloadedCall::new(Some(self.call.head.db))));
        self.computed_ms = 0;
        self.time = UnixMillis(clock::unix_millis() + self.lead_ms.unwrap_or(0));
        let commands = InteractiveRun::new(
            (&shared.node, &shared.worker),
            (&self.call, self.time),
            offloaded.clone(),
            permit,
        )?;
        let attempt = &self.transaction.begin();
        let killable = Cell::new(offloaded.as_deref());
        let work = async {
            let mut commands = Some(commands);
            let mut answer = None;
            let mut written_bytes = 0;
            let mut time_slice = TimeSlice::new();
            let result = loop {
                let Some(running) = &mut commands else {
                    unreachable!("only an obstacle ends the commands")
                };
                let resumed_ms = clock::boot_millis();
                let suspension = running.resume(answer.take()).await;
                // Only the time that the transaction spends waiting counts towards its timeout.
                let previous_ms = std::mem::replace(&mut progress_ms, clock::boot_millis());
                self.transaction.retry.postpone(progress_ms - previous_ms);
                self.computed_ms += progress_ms - resumed_ms;
                let request = match suspension {
                    Suspension::Yield(request) => request,
                    Suspension::Return(result) => break result,
                };
                written_bytes += request.args.as_args().iter().map(<[u8]>::len).sum::<usize>();
                self.transaction.allow_for(written_bytes);
                answer = match request.mode {
                    None if request.args.as_args().is_empty() => {
                        self.lead_ms.map(|_| Ok(Vec::new()))
                    }
                    None => Some(read_all_slots(shared, request).await),
                    Some(mode) => {
                        match self.execute(attempt, (request, mode), &mut commands).await? {
                            None => return Ok(None),
                            // The owners may have run the call after the fixed time.
                            answer => {
                                answer.filter(|_| self.fixed_time().is_none_or(|it| it.lead_ms > 0))
                            }
                        }
                    }
                };
                if answer.is_none() {
                    drop(commands);
                    self.release(attempt.0);
                    self.lengthen_lead();
                    return Ok(None);
                }
                time_slice.step().await;
            };
            drop(commands);
            killable.set(None);
            self.commit(attempt, result, report, is_wanted).await
        };
        let outcome = tokio::select! {
            biased;
            outcome = work => outcome,
            never = renew(shared, &attempt.0, &killable) => match never {},
        };
        if !matches!(outcome, Ok(None)) {
            self.release(attempt.0);
        }
        outcome
    }

    /// Lets the next attempt use the patterns that the database has now. A switch does not wait for a script that names no moving key.
    fn begin_with_present_group(&mut self) {
        let db =
            self.transaction.shared.node.memory.commands.databases.regrouped(self.call.head.db);
        if !db.is_identical(self.call.head.db) {
            Arc::make_mut(&mut self.call).head.db = db;
        }
        self.touched.clear();
    }

    /// Sends one EXECUTE to the owners, and returns the answer for the commands. After an obstacle it ends the `commands`, and returns `None`
    /// when the next attempt may begin.
    async fn execute(
        &mut self,
        (header, view): &(CommitAttempt, Arc<View>),
        (OwnerRequest { db, version, args, .. }, mode): (OwnerRequest, CallMode),
        commands: &mut Option<InteractiveRun<'_>>,
    ) -> Result<Option<OwnerAnswer>, Error> {
        let spec = if mode == CallMode::Read { &READ_PARTS } else { &EXEC };
        let split = SplitRequest { head: RequestHead { spec, db, version }, args: args.as_args() };
        let parts = &Parts::of(&split);
        let room = if db == self.call.head.db { STEP_KEYS_MAX - self.touched.len() } else { 0 };
        self.touched.extend((0..split.keys().min(room)).map(|key| split.key(key).to_vec()));
        let time = self.fixed_time();
        let Self { transaction, workspaces, .. } = self;
        let mut attempt = transaction.plan(parts, (*header, Arc::clone(view)), 0);
        let sender = transaction.sender;
        let reply_bytes_max = transaction.reply_bytes_max;
        let step = |keys: &[usize]| {
            let known =
                keys.iter().copied().filter(|key| workspaces.contains_key(&parts.slots[*key]));
            Step::Execute {
                attempt: *header,
                reply_bytes_max,
                workspaces: parts.slots_of(known),
                mode,
                time,
            }
        };
        let give_up = || {
            *commands = None;
            release(
                sender,
                *header,
                Vec::from_iter(BTreeSet::from_iter(workspaces.keys().chain(&parts.slots).copied())),
            );
        };
        let obstacle = match transaction.avoid_overdue(&attempt) {
            None => transaction.vote(&mut attempt, step, give_up).await.err().map(|it| it.1),
            overdue => overdue,
        };
        let Some(obstacle) = obstacle else {
            for slot in &parts.slots {
                *workspaces.entry(*slot).or_default() |= matches!(mode, CallMode::Write { .. });
            }
            return Ok(Some(Ok(attempt.merged.elements().map(<[u8]>::to_vec).collect())));
        };
        self.leftovers.extend(&parts.slots);
        if let Obstacle::Final(outcome) = obstacle {
            return Ok(Some(outcome.map(|_| Vec::new())));
        }
        *commands = None;
        self.release(*header);
        self.overcome(parts, obstacle).await.map(|()| None)
    }

    /// Commits the workspaces, unless the commands have been rolled back. Returns `None` when the next attempt may begin.
    async fn commit(
        &mut self,
        (header, view): &(CommitAttempt, Arc<View>),
        result: InteractiveResult,
        report: &RefCell<CallReport>,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Option<BytesMut>, Error> {
        let InteractiveResult { reply, messages, report: own_report } = result;
        let reply = match reply {
            Err(Error::NeedsOffload) => {
                self.release(*header);
                self.become_slow();
                return Ok(None);
            }
            Ok(reply) => reply,
            Err(error) => {
                report.replace(own_report);
                return Err(error);
            }
        };
        if let Some(FixedTime { lead_ms: lead_ms @ 1.., .. }) = self.fixed_time() {
            tokio::time::sleep(Duration::from_millis(lead_ms)).await;
            self.transaction.retry.postpone(lead_ms);
        }
        if !is_wanted() {
            return Err(Error::other("ERR the client has gone"));
        }
        let RequestHead { spec, db, .. } = self.call.head;
        let source = spec.is_move().then(|| db.slot_of(self.call.args.as_args().at(1)));
        let mut slots: Vec<_> = std::mem::take(&mut self.workspaces).into_iter().collect();
        slots.sort_by_key(|&(slot, is_written)| (!is_written, Some(slot) == source));
        // The messages need an anchor, whose owner publishes them.
        let written = slots.partition_point(|it| it.1).max(usize::from(!messages.is_empty()));
        if written > 0 {
            self.transaction.shared.writes.include_all_slots();
        }
        let is_move =
            source.is_some() && written > 1 && durability::may_lag(&self.transaction.shared.node);
        let args = OwnedArgs::from_iter([COMMIT_STEP.name.as_bytes(), &messages]);
        let split = SplitRequest {
            head: RequestHead { spec: &COMMIT_STEP, ..self.call.head },
            args: args.as_args(),
        };
        let parts = &Parts { split: &split, slots: slots.into_iter().map(|it| it.0).collect() };
        // A RELEASE could remove an intent that waits for its APPLY, or the decision.
        parts.slots.iter().for_each(|slot| _ = self.leftovers.remove(slot));
        let mut attempt = self.transaction.plan(
            parts,
            (CommitAttempt { is_move, ..*header }, Arc::clone(view)),
            written,
        );
        match self.transaction.run_attempt(&mut attempt).await? {
            None => {
                report.replace(own_report);
                Ok(Some(reply))
            }
            Some(obstacle) => self.overcome(parts, obstacle).await.map(|()| None),
        }
    }

    /// Waits without any lock until the next attempt may get past an obstacle.
    async fn overcome(&mut self, parts: &Parts<'_>, obstacle: Obstacle) -> Result<(), Error> {
        match obstacle {
            Obstacle::Final(outcome) => return outcome.map(drop),
            Obstacle::Blocked(keys, reason) => {
                self.leftovers.extend(
                    keys.iter().map(|key| parts.slots[*key]).filter(|_| !parts.are_workspaces()),
                );
                let is_queued = reason.is_none();
                self.transaction.wait_for(parts, keys, reason).await?;
                // A queue that moves is progress. An owner that answers only AWAIT is none.
                if !is_queued {
                    return Ok(());
                }
            }
            Obstacle::TooLarge(_) => self.become_slow(),
            Obstacle::Expired => self.lengthen_lead(),
            Obstacle::Adjusted => {}
        }
        self.transaction.retry.renew();
        Ok(())
    }

    /// Returns the time of the current attempt if it is fixed, with the part of its lead that is left.
    fn fixed_time(&self) -> Option<FixedTime> {
        let left_ms = self.time.0.saturating_sub(clock::unix_millis());
        // The clock may have been set back.
        self.lead_ms.map(|lead_ms| FixedTime { at: self.time, lead_ms: left_ms.min(lead_ms) })
    }

    /// Gives later attempts a fixed time, and twice as long to get there.
    ///
    /// The duration of the calls is no measure, because it includes waits for locks. Transactions would lengthen each other's leads.
    fn lengthen_lead(&mut self) {
        self.lead_ms = Some(2 * self.lead_ms.unwrap_or(1).max(self.computed_ms));
    }

    fn become_slow(&mut self) {
        debug_assert!(!self.is_slow, "a slow transaction has no limit that it could meet");
        (self.is_slow, self.transaction.reply_bytes_max) = (true, u64::MAX);
    }

    /// Removes the workspaces that no commit has taken, and the places of the transaction in the queues.
    fn release(&mut self, header: CommitAttempt) {
        self.leftovers.extend(std::mem::take(&mut self.workspaces).into_keys());
        release(
            self.transaction.sender,
            header,
            Vec::from_iter(std::mem::take(&mut self.leftovers)),
        );
    }
}

/// Tells all nodes at intervals that an attempt is running. Others get `-BUSY` for its keys only while SCRIPT KILL could end it.
async fn renew(
    shared: &ConnectionState,
    attempt: &CommitAttempt,
    killable: &Cell<Option<&OffloadedCall>>,
) -> Infallible {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        let renewal = if killable.get().is_some_and(OffloadedCall::replies_busy) {
            Renewal::BusyScript
        } else {
            Renewal::Running
        };
        shared.node.slots.transactions.renew(attempt.id, renewal);
        let request =
            RenewWorkspaces { origin: attempt.id.origin, number: attempt.id.number, renewal };
        let _ = tokio::time::timeout(RENEWAL_INTERVAL, shared.peers().broadcast(&request)).await;
    }
}

/// Runs a command such as SCAN or KEYS as it runs outside a transaction. It runs again if a change of the key group has interrupted it.
async fn read_all_slots(shared: &ConnectionState, mut request: OwnerRequest) -> OwnerAnswer {
    let databases = &shared.node.memory.commands.databases;
    let mut retry = Retry::new(&shared.node);
    loop {
        request.db = databases.regrouped(request.db);
        match read_all_slots_once(shared, &request).await {
            Err(_)
                if !databases.is_open(request.db)
                    && databases.current(request.db) == request.db =>
            {
                retry.wait(request.db.own_slot(), &WaitReason::Stalled(Stall::ModeSwitch)).await?;
            }
            answer => return answer,
        }
    }
}

async fn read_all_slots_once(shared: &ConnectionState, request: &OwnerRequest) -> OwnerAnswer {
    let OwnerRequest { db, version, ref args, .. } = *request;
    let spec = resolve(args.as_args())?;
    let call = &OwnedCall::new(RequestHead { spec, db, version }, args.clone());
    let mut out = BytesMut::new();
    let reply = &mut Reply::new(&mut out, version);
    match spec.run {
        Run::Slots { finish, .. } => {
            let gathered = scatter_gather::run(shared, call).await?;
            gathered.finish(finish, call.args.as_args(), reply);
        }
        _ => scan::run(shared, call).await?.write(db, reply),
    }
    Ok(vec![out.into()])
}
