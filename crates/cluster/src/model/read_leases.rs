//! A model check of [read leases](crate::read_lease), with one key, its owner, one holder, and one node that may take the slot over.
//!
//! The lease table, the reply gate and the fencing of a replica are those of the product. Messages are delayed, reordered or never
//! delivered, and the holder's clock may lose one tick. The key's value is the number of its changes.
//!
//! The invariant is stronger than linearizability: while the holder may use its cached reply, the key has exactly that value.

use std::collections::BTreeSet;
use std::task::Poll;

use annulet_ring::{Epoch, Generation, Incarnation, NodeId, NodeRef, Slot};

use super::control_link::ActionLog;
use super::explore::{SearchReport, TransitionSystem};
use super::tests::{assert_no_violation, search_from};
use crate::gate::{Gate, GateEvent, StreamOffset, Ticket};
use crate::message::AttemptId;
use crate::read_lease::{
    LeasedKey, READ_LEASE_GRACE_PERIOD_MS, READ_LEASE_MS, ReadLeaseId, ReadLeaseTable,
};
use crate::replication::{LEASE_MS, LeaseGrants};
use crate::slot::{Slot as SlotRole, SlotState};

const STATES_MAX: usize = 2_000_000;
const TICK_MS: u64 = 50;
/// The replica has granted its last lease at time 0. The search begins one tick before that lease ends for the owner.
const START_MS: u64 = LEASE_MS - TICK_MS;
const KEY: &[u8] = b"k";
const SLOT: Slot = Slot::FIRST;

/// What may happen to the key while the holder asks for leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Scenario {
    /// Two writes, and two leases one after the other. No lease ends by itself.
    Races,
    Write,
    Eviction,
    /// The key expires, possibly because the owner's wall clock jumps.
    Expiry,
    Move,
    /// The slot gets its first replica, which is then promoted.
    FullSync,
    /// After a write, the replica is promoted. The owner may go on without knowing, or may hear of it.
    Promotion,
    /// The owner dies, and another node gets the slot without its keys.
    EmptyStart,
}

/// A rule that is left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum LeaseMutant {
    WriteDoesNotWait,
    ReadOfExpiredKeyDoesNotWait,
    WriteWaitsOnlyForItsOwnRecall,
    EvictionIgnoresLeases,
    GrantSkipsTheGate,
    RecallLeavesThePlaceholder,
    AnyReplyFillsThePlaceholder,
    AcknowledgementClearsANewerLease,
    RenewalDoesNotExtend,
    EndedLeaseIsRenewed,
    LeaseCountsFromReceipt,
    NoMarginForDrift,
    GrantNeedsNoReplicaLease,
    MoveRecallsNothing,
    MigratingSlotGrants,
    MoveDoesNotWait,
    PromotionDoesNotWait,
    EmptyStartDoesNotWait,
}

/// A message between the holder and the owner. The first number is that of the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    Acquire(u64),
    /// The reply with this value, which waits at the gate until the replica has that value.
    Granted(u64, u64),
    Renew(u64),
    Renewed(u64),
    Recall(u64),
    Released(u64),
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Tick,
    /// Time passes everywhere but on the holder's clock.
    SlowTick,
    Acquire,
    Renew,
    Deliver(Message),
    /// The owner tries to write, evict or expire the key.
    Change,
    Replicate,
    StartExport,
    Commit,
    /// The NameNode gives the slot to the other node, without the owner's consent.
    Depose,
    HearOfDeposition,
    Activate,
}

/// The holder's entry. It is a placeholder until it has a value.
#[derive(Debug, Clone, Copy, Hash)]
struct Entry {
    number: u64,
    value: Option<u64>,
    /// When the request was sent that is still unanswered.
    asked_ms: Option<u64>,
    until_ms: u64,
}

#[derive(Debug, Clone, Hash)]
struct LeaseWorld {
    scenario: Scenario,
    mutant: Option<LeaseMutant>,
    now_ms: u64,
    /// How far the holder's clock is behind.
    holder_lag_ms: u64,
    entry: Option<Entry>,
    acquired: u64,
    has_renewed: bool,
    /// The highest value that the holder has cached.
    shown: u64,
    messages: BTreeSet<Message>,
    table: ReadLeaseTable,
    gate: Gate<()>,
    state: SlotState,
    value: u64,
    /// The value at the replica, if there is one.
    replicated: Option<u64>,
    /// The leases that the other node has granted as a replica.
    grants: LeaseGrants,
    is_deposed: bool,
    /// Whether the other node serves the slot, and so may change the key at any moment.
    has_new_owner: bool,
    action_log: ActionLog,
}

fn node(id: &str) -> NodeRef {
    NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(1) }
}

fn id(number: u64) -> ReadLeaseId {
    ReadLeaseId { holder: 1, number }
}

impl LeaseWorld {
    fn new(scenario: Scenario, mutant: Option<LeaseMutant>) -> Self {
        let mut gate = Gate::default();
        gate.step(GateEvent::StreamOpened(1), |(), _| {});
        let replicated = matches!(scenario, Scenario::Races | Scenario::Promotion).then_some(0);
        let mut grants = LeaseGrants::default();
        replicated.inspect(|_| assert!(grants.grant(0, &node("owner"), 1)));
        Self {
            scenario,
            mutant,
            now_ms: START_MS,
            holder_lag_ms: 0,
            entry: None,
            acquired: 0,
            has_renewed: false,
            shown: 0,
            messages: BTreeSet::new(),
            table: ReadLeaseTable::default(),
            gate,
            state: SlotState::Owner,
            value: 0,
            replicated,
            grants,
            is_deposed: false,
            has_new_owner: false,
            action_log: ActionLog::default(),
        }
    }

    fn is(&self, mutant: LeaseMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn holder_ms(&self) -> u64 {
        self.now_ms - self.holder_lag_ms
    }

    /// Returns the key if the owner may grant or renew a lease now.
    fn leasable_key(&self) -> Option<LeasedKey> {
        let expires_at =
            if self.scenario == Scenario::Expiry && self.value == 0 { 10_000 } else { u64::MAX };
        let key = LeasedKey { slot: SLOT, epoch: Epoch(1), db: 0, name: KEY.into(), expires_at };
        let state = if self.is(LeaseMutant::MigratingSlotGrants) {
            SlotState::Owner
        } else {
            self.state.clone()
        };
        let has_replica_leases = self.replicated.is_none()
            || self.scenario != Scenario::FullSync && self.now_ms < LEASE_MS
            || self.is(LeaseMutant::GrantNeedsNoReplicaLease);
        key.may_lease(&SlotRole::new(Epoch(1), state), has_replica_leases, self.now_ms)
            .then_some(key)
    }

    fn has_passed_the_gate(&self, message: Message) -> bool {
        let mut ticket = Ticket::default();
        if let (Message::Granted(_, offset), Some(_)) = (message, self.replicated) {
            ticket.wait_for_replica(StreamOffset { stream: 1, generation: 0, offset });
        }
        self.gate.check(&ticket) == Poll::Ready(Ok(())) || self.is(LeaseMutant::GrantSkipsTheGate)
    }

    fn deliver(&mut self, message: Message) {
        let now_ms = self.now_ms;
        match message {
            Message::Acquire(number) => {
                let from_ms =
                    if self.is(LeaseMutant::NoMarginForDrift) { now_ms - TICK_MS } else { now_ms };
                if self.leasable_key().is_some_and(|key| self.table.grant(from_ms, id(number), key))
                {
                    self.messages.insert(Message::Granted(number, self.value));
                }
            }
            Message::Renew(number) => {
                let Some(key) = self.leasable_key() else { return };
                let is_renewed = match self.mutant {
                    Some(LeaseMutant::RenewalDoesNotExtend) => {
                        self.table.clone().renew(now_ms, id(number))
                    }
                    Some(LeaseMutant::EndedLeaseIsRenewed) => {
                        self.table.sweep(now_ms, drop);
                        self.table.grant(now_ms, id(number), key)
                    }
                    _ => self.table.renew(now_ms, id(number)),
                };
                self.messages.extend(is_renewed.then_some(Message::Renewed(number)));
            }
            Message::Granted(number, _) | Message::Renewed(number) => {
                let is_meant = |it: &Entry| {
                    it.number == number || self.is(LeaseMutant::AnyReplyFillsThePlaceholder)
                };
                let Some(mut entry) = self.entry.filter(is_meant) else { return };
                let Some(asked_ms) = entry.asked_ms.take() else { return };
                let from_ms = if self.is(LeaseMutant::LeaseCountsFromReceipt) {
                    self.holder_ms()
                } else {
                    asked_ms
                };
                entry.until_ms = from_ms + READ_LEASE_MS;
                if let Message::Granted(_, value) = message {
                    entry.value = Some(value);
                    self.shown = self.shown.max(value);
                }
                self.entry = Some(entry);
            }
            Message::Recall(number) => {
                let keeps_placeholder = self.is(LeaseMutant::RecallLeavesThePlaceholder);
                self.entry.take_if(|it| {
                    it.number == number && !(keeps_placeholder && it.value.is_none())
                });
                self.messages.insert(Message::Released(number));
            }
            Message::Released(number) => {
                self.table.release(now_ms, id(number));
                if self.is(LeaseMutant::AcknowledgementClearsANewerLease) {
                    self.table.release(now_ms, id(number + 1));
                }
            }
        }
    }

    fn try_change(&mut self) {
        let waits = match self.scenario {
            Scenario::Eviction => {
                self.table.is_leased(self.now_ms, SLOT, KEY)
                    && !self.is(LeaseMutant::EvictionIgnoresLeases)
            }
            Scenario::Expiry => {
                self.table.recall_expired(self.now_ms, SLOT, 10_000)
                    && !self.is(LeaseMutant::ReadOfExpiredKeyDoesNotWait)
            }
            _ => {
                self.table.recall_key(self.now_ms, SLOT, KEY)
                    && !self.is(LeaseMutant::WriteDoesNotWait)
                    && (self.table.has_recalls()
                        || !self.is(LeaseMutant::WriteWaitsOnlyForItsOwnRecall))
            }
        };
        if !waits {
            self.value += 1;
            self.table.note_write(SLOT, KEY);
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Tick | Action::SlowTick => {
                self.now_ms += TICK_MS;
                self.holder_lag_ms += if matches!(action, Action::SlowTick) { TICK_MS } else { 0 };
            }
            Action::Acquire => {
                self.acquired += 1;
                self.entry = Some(Entry {
                    number: self.acquired,
                    value: None,
                    asked_ms: Some(self.holder_ms()),
                    until_ms: 0,
                });
                self.messages.insert(Message::Acquire(self.acquired));
            }
            Action::Renew => {
                self.has_renewed = true;
                self.entry = self.entry.map(|it| Entry { asked_ms: Some(self.holder_ms()), ..it });
                self.messages.insert(Message::Renew(self.acquired));
            }
            Action::Deliver(message) => {
                self.messages.remove(&message);
                self.deliver(message);
            }
            Action::Change => self.try_change(),
            Action::Replicate => {
                self.replicated = Some(self.value);
                self.gate
                    .step(GateEvent::Acknowledged { stream: 1, offset: self.value }, |(), _| {});
            }
            Action::StartExport => {
                self.state = SlotState::Exporting {
                    attempt: AttemptId { generation: Generation::default(), number: 1 },
                    target: Box::new(node("other")),
                }
            }
            // A full sync need not wait for leases, because the owner stays, and a later promotion waits for them.
            Action::Commit if self.scenario == Scenario::FullSync => {
                self.state = SlotState::Owner;
                self.replicated = Some(self.value);
            }
            Action::Commit => {
                self.has_new_owner = self.is(LeaseMutant::MoveRecallsNothing)
                    || !self.table.recall_slot(self.now_ms, SLOT)
                    || self.is(LeaseMutant::MoveDoesNotWait);
            }
            Action::Depose => {
                self.is_deposed = true;
                self.grants.fence(2);
                if self.scenario == Scenario::EmptyStart {
                    self.state = SlotState::None;
                }
            }
            // The replica then has no lease of a fenced owner to wait for.
            Action::HearOfDeposition => {
                self.state = SlotState::None;
                assert!(self.grants.grant(0, &node("owner"), 2));
            }
            Action::Activate => {
                let skips = self.is(LeaseMutant::PromotionDoesNotWait)
                    || self.is(LeaseMutant::EmptyStartDoesNotWait);
                let delay_ms = if skips { 0 } else { READ_LEASE_GRACE_PERIOD_MS };
                self.has_new_owner =
                    self.now_ms >= self.grants.activation_ms(self.now_ms, delay_ms);
            }
        }
        self.messages.extend(self.table.take_recalls().iter().map(|it| Message::Recall(it.number)));
    }
}

impl TransitionSystem for LeaseWorld {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let (ticks, leases, changes) = match self.scenario {
            Scenario::Races => (0, 2, 2),
            Scenario::Write | Scenario::Eviction | Scenario::Expiry | Scenario::Promotion => {
                (8, 1, 1)
            }
            Scenario::Move | Scenario::FullSync | Scenario::EmptyStart => (8, 1, 0),
        };
        let has_time = self.now_ms < START_MS + ticks * TICK_MS;
        let is_owner = self.state == SlotState::Owner;
        let migrates = matches!(self.scenario, Scenario::Move | Scenario::FullSync)
            && self.replicated.is_none();
        let may_fail =
            self.scenario == Scenario::EmptyStart || self.replicated.is_some() && ticks > 0;
        let possible = [
            (Action::Tick, has_time),
            (Action::SlowTick, has_time && self.holder_lag_ms == 0),
            (Action::Acquire, self.acquired < leases),
            (
                Action::Renew,
                !self.has_renewed && self.entry.is_some_and(|it| it.asked_ms.is_none()),
            ),
            (Action::Change, is_owner && self.value < changes),
            (
                Action::Replicate,
                !self.is_deposed && self.replicated.is_some_and(|it| it < self.value),
            ),
            (Action::StartExport, migrates && is_owner),
            (Action::Commit, migrates && !is_owner && !self.has_new_owner),
            (Action::Depose, may_fail && !self.is_deposed),
            (Action::HearOfDeposition, self.is_deposed && is_owner),
            (Action::Activate, self.is_deposed && !self.has_new_owner),
        ];
        let messages = self
            .messages
            .iter()
            .filter(|it| self.has_passed_the_gate(**it))
            .map(|it| Action::Deliver(*it));
        possible.into_iter().filter(|it| it.1).map(|it| it.0).chain(messages).collect()
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.action_log.tell(|| format!("{action:?}"));
        next.perform(*action);
        next
    }

    fn fault(&self) -> Option<String> {
        let usable = self.entry.filter(|it| self.holder_ms() < it.until_ms).and_then(|it| it.value);
        let fault = if self.is_deposed && self.replicated.is_some_and(|it| it < self.shown) {
            "R7: a failover undoes a value that was cached"
        } else if usable? != self.value {
            "R28: a cached reply is stale"
        } else if self.has_new_owner {
            "R29: a lease of the former owner is in use"
        } else {
            return None;
        };
        Some(fault.to_owned())
    }

    /// A write runs after one grace period, however often the holder asks and even if it acknowledges nothing.
    fn liveness_violation(&self) -> Option<String> {
        let mut table = self.table.clone();
        let key = self.leasable_key().filter(|_| table.recall_key(self.now_ms, SLOT, KEY))?;
        table.renew(self.now_ms + 1, id(self.acquired));
        table.grant(self.now_ms + 1, id(self.acquired + 1), key);
        table
            .recall_key(self.now_ms + READ_LEASE_GRACE_PERIOD_MS, SLOT, KEY)
            .then(|| "a write starves".to_owned())
    }

    fn with_action_log(&self) -> Self {
        let mut world = self.clone();
        world.action_log.begin();
        world
    }

    fn action_log(&self) -> Vec<String> {
        self.action_log.lines()
    }
}

fn search(scenario: Scenario, mutant: Option<LeaseMutant>) -> SearchReport {
    search_from(
        &format!("read leases, {scenario:?}, {mutant:?}"),
        &LeaseWorld::new(scenario, mutant),
        STATES_MAX,
    )
}

#[test]
fn a_cached_reply_is_current_in_every_order_of_events() {
    use Scenario::*;
    for scenario in [Races, Write, Eviction, Expiry, Move, FullSync, Promotion, EmptyStart] {
        let report = search(scenario, None);
        assert_no_violation(&report);
        assert!(report.complete, "there are more than {STATES_MAX} states");
    }
}

#[test]
fn every_mutant_of_read_leases_is_found() {
    use LeaseMutant::*;
    use Scenario::*;
    let mutants = [
        (WriteDoesNotWait, Write, "R28"),
        (ReadOfExpiredKeyDoesNotWait, Expiry, "R28"),
        (WriteWaitsOnlyForItsOwnRecall, Races, "R28"),
        (EvictionIgnoresLeases, Eviction, "R28"),
        (GrantSkipsTheGate, Promotion, "R7"),
        (RecallLeavesThePlaceholder, Races, "R28"),
        (AnyReplyFillsThePlaceholder, Races, "R28"),
        (AcknowledgementClearsANewerLease, Races, "R28"),
        (RenewalDoesNotExtend, Write, "R28"),
        (EndedLeaseIsRenewed, Write, "R28"),
        (LeaseCountsFromReceipt, Write, "R28"),
        (NoMarginForDrift, Write, "R28"),
        (GrantNeedsNoReplicaLease, Promotion, "R29"),
        (MoveRecallsNothing, Move, "R29"),
        (MigratingSlotGrants, Move, "R29"),
        (MoveDoesNotWait, Move, "R29"),
        (PromotionDoesNotWait, Promotion, "R29"),
        (PromotionDoesNotWait, FullSync, "R29"),
        (EmptyStartDoesNotWait, EmptyStart, "R29"),
    ];
    for (mutant, scenario, rule) in mutants {
        let (fault, _) = search(scenario, Some(mutant))
            .fault
            .unwrap_or_else(|| panic!("{mutant:?} is not found"));
        assert!(fault.starts_with(rule), "{mutant:?}: {fault}");
    }
}
