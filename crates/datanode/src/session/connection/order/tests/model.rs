//! A cluster of three nodes as seen by three connections of one worker on node 0. The connections share one link to each other node, and
//! the pool of spare buffers. Decisions about slots reach the nodes one by one and at different times; frames and answers are delivered by
//! events.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;
use crate::peer::{DeferReason, DeferredSlots};
use crate::util::pool::Pool;

const NODES: usize = 3;
const SLOTS: u16 = 3;
const CONNECTIONS: usize = 3;
/// Few frames of a connection may be on their way, so that others fill meanwhile.
const FRAMES_MAX: usize = 2;

#[derive(Debug, Clone)]
pub(super) enum Event {
    /// A client sends a command.
    Command { connection: usize, slot: u16, write: bool },
    /// A client sends a command on two slots.
    Both { connection: usize, slot: u16 },
    /// The loop of a connection ends a batch.
    Batch { connection: usize },
    /// A connection with too many replies out of order sends only its oldest unanswered command.
    SendAlone { connection: usize },
    /// A command on several slots ends.
    End,
    /// The owner of a slot closes it.
    Close { slot: u16 },
    /// The owner of a closed slot opens it again, or another node becomes its owner.
    Open { slot: u16, owner: Option<usize> },
    /// A node receives the next decision.
    Hear { node: usize },
    /// A node receives the next frame.
    Take { node: usize },
    /// A node tries its waiting commands again.
    Retry { node: usize },
    /// An answer of a node arrives. It has overtaken the answers to up to `passed` other frames, which are held or long.
    Answer { node: usize, passed: usize },
    /// The link to a node breaks; frames that it has not received may run or not.
    Break { node: usize, runs: bool },
    /// The limit for waiting commands is reached at a node, or no longer.
    Crowd { node: usize, is: bool },
    /// A connection tries stalled commands again.
    Unblock { connection: usize },
}

impl Event {
    pub(super) fn any() -> impl Strategy<Value = Self> {
        let slot = 0..SLOTS;
        let node = 1..NODES;
        let connection = 0..CONNECTIONS;
        prop_oneof![
            8 => (connection.clone(), slot.clone(), any::<bool>())
                .prop_map(|(connection, slot, write)| Self::Command { connection, slot, write }),
            1 => (connection.clone(), slot.clone())
                .prop_map(|(connection, slot)| Self::Both { connection, slot }),
            6 => connection.clone().prop_map(|connection| Self::Batch { connection }),
            2 => connection.clone().prop_map(|connection| Self::SendAlone { connection }),
            1 => Just(Self::End),
            1 => slot.clone().prop_map(|slot| Self::Close { slot }),
            1 => (slot, prop::option::of(0..NODES))
                .prop_map(|(slot, owner)| Self::Open { slot, owner }),
            2 => (0..NODES).prop_map(|node| Self::Hear { node }),
            4 => node.clone().prop_map(|node| Self::Take { node }),
            1 => node.clone().prop_map(|node| Self::Retry { node }),
            4 => (node.clone(), 0..3_usize).prop_map(|(node, passed)| Self::Answer { node, passed }),
            1 => (node, any::<bool>()).prop_map(|(node, runs)| Self::Break { node, runs }),
            1 => (1..NODES, any::<bool>()).prop_map(|(node, is)| Self::Crowd { node, is }),
            3 => connection.prop_map(|connection| Self::Unblock { connection }),
        ]
    }
}

/// A command in the model; its request is its number.
#[derive(Clone, Copy)]
struct Known {
    connection: usize,
    slot: u16,
    write: bool,
}

/// The outcome of each command of a frame at the owner.
type Verdicts = Vec<(usize, Option<usize>)>;

/// Identifies a frame on a link: the connection that has sent it, and its id there.
type Sender = (usize, FrameId);

/// A frame at a node, or the part of it that waits.
struct Travelling {
    id: Sender,
    topology: usize,
    /// Index in the frame, and number of the command.
    commands: Vec<(usize, usize)>,
}

/// The link to one node.
#[derive(Default)]
struct Link {
    frames: VecDeque<Travelling>,
    waiting: Vec<Travelling>,
    answers: VecDeque<(Sender, Verdicts)>,
}

/// The state that determines where a command runs.
struct World {
    /// The owner of each slot after each decision.
    decisions: Vec<[usize; SLOTS as usize]>,
    /// The index of the latest decision that each node has received.
    heard: [usize; NODES],
    closed: [bool; SLOTS as usize],
    crowded: [bool; NODES],
    commands: Vec<Known>,
    /// Numbers of commands in the order in which they ran, per slot; an entry is an execution.
    ran: BTreeMap<u16, Vec<usize>>,
    /// The execution that answered a command; `None` is an error.
    replied: BTreeMap<usize, Option<usize>>,
    /// Writes that may have run or not.
    unknown: Vec<usize>,
    started: Vec<Rc<PendingCommand>>,
}

enum Access {
    Run,
    Wait,
    NotOwner,
}

impl World {
    fn owner(&self, node: usize, slot: u16) -> usize {
        self.decisions[self.heard[node]][usize::from(slot)]
    }

    fn access(&self, node: usize, known: Known) -> Access {
        let latest = self.decisions.len() - 1;
        match self.owner(node, known.slot) == node {
            true if self.decisions[latest][usize::from(known.slot)] != node => Access::Wait,
            true if self.closed[usize::from(known.slot)] => Access::Wait,
            true => Access::Run,
            false => Access::NotOwner,
        }
    }

    fn run(&mut self, number: usize) -> usize {
        let ran = self.ran.entry(self.commands[number].slot).or_default();
        ran.push(number);
        ran.len() - 1
    }

    fn reply(&mut self, number: usize, execution: Option<usize>) {
        assert!(self.replied.insert(number, execution).is_none(), "one reply for each command");
    }

    /// Runs a frame at an owner, by the rules of `peer/forwarded.rs`.
    fn take(
        &mut self,
        node: usize,
        frame: Travelling,
        may_wait: bool,
    ) -> (Verdicts, Option<Travelling>) {
        let mut verdicts = Vec::new();
        let mut rest = Vec::new();
        let mut stopped = DeferredSlots::default();
        for (index, number) in frame.commands {
            let known = self.commands[number];
            let slots = slots(&[known.slot]);
            let closed =
                if may_wait { DeferReason::Unavailable(None) } else { DeferReason::Overloaded };
            let hindrance = stopped.before(&slots).or_else(|| match self.access(node, known) {
                Access::Run => None,
                Access::Wait => Some(closed),
                Access::NotOwner if self.heard[node] < frame.topology => Some(closed),
                Access::NotOwner => Some(DeferReason::NotOwner),
            });
            match hindrance {
                None => verdicts.push((index, Some(self.run(number)))),
                Some(hindrance) => {
                    stopped.add(&slots, hindrance);
                    match hindrance {
                        DeferReason::Unavailable(_) => rest.push((index, number)),
                        _ => verdicts.push((index, None)),
                    }
                }
            }
        }
        let rest = Travelling { commands: rest, ..frame };
        (verdicts, (!rest.commands.is_empty()).then_some(rest))
    }
}

impl Executor<usize> for World {
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        _: Option<&WaitReason>,
        _: &mut u64,
    ) -> AttemptOutcome<usize> {
        let number = number(&command.request);
        let known = self.commands[number];
        assert_eq!(known.slot, slot.get());
        match self.access(0, known) {
            Access::Run => {
                let execution = self.run(number);
                self.reply(number, Some(execution));
                AttemptOutcome::Settled
            }
            Access::Wait => AttemptOutcome::Stalled(WaitReason::Unavailable),
            Access::NotOwner => AttemptOutcome::NotOwner(Route {
                owner: self.owner(0, known.slot),
                index: self.owner(0, known.slot),
                topology: self.heard[0] as u64,
            }),
        }
    }

    fn start(&mut self, command: Rc<PendingCommand>, _: u64) {
        self.started.push(command);
    }
}

fn number(request: &[u8]) -> usize {
    usize::from_le_bytes(request.try_into().expect("a number"))
}

#[derive(Default)]
struct ModelConnection {
    order: Option<Box<CommandOrder<usize>>>,
    replies: ReplyQueue,
    /// The number of the command that each reply belongs to.
    places: BTreeMap<ReplyIndex, usize>,
}

pub(super) struct Model {
    world: World,
    connections: [ModelConnection; CONNECTIONS],
    spare_orders: Pool<Box<CommandOrder<usize>>>,
    peers: [Link; NODES],
}

impl Model {
    pub(super) fn new() -> Self {
        let world = World {
            decisions: vec![[0, 1, 2]],
            heard: [0; NODES],
            closed: [false; SLOTS as usize],
            crowded: [false; NODES],
            commands: Vec::new(),
            ran: BTreeMap::new(),
            replied: BTreeMap::new(),
            unknown: Vec::new(),
            started: Vec::new(),
        };
        Self {
            world,
            connections: Default::default(),
            spare_orders: Pool::default(),
            peers: Default::default(),
        }
    }

    fn order(&mut self, connection: usize) -> &mut CommandOrder<usize> {
        self.connections[connection].order.get_or_insert_with(|| self.spare_orders.take())
    }

    pub(super) fn step(&mut self, event: Event) {
        match event {
            Event::Command { connection, slot, write } => {
                self.command(Known { connection, slot, write })
            }
            Event::Both { connection, slot } => self.both(connection, slot),
            Event::Batch { connection } => self.batch(connection),
            Event::SendAlone { connection } => {
                let mut places = self.connections[connection].places.iter();
                if let Some((&first, _)) = places.find(|it| !self.world.replied.contains_key(it.1))
                {
                    self.send(connection, |order| order.send_alone(first));
                }
            }
            Event::End => self.end(),
            Event::Close { slot } => self.world.closed[usize::from(slot)] = true,
            Event::Open { slot, owner } => self.open(usize::from(slot), owner),
            Event::Hear { node } => {
                let latest = self.world.decisions.len() - 1;
                self.world.heard[node] = latest.min(self.world.heard[node] + 1);
            }
            Event::Take { node } => {
                if let Some(frame) = self.peers[node].frames.pop_front() {
                    let may_wait = !self.world.crowded[node];
                    self.take(node, frame, (may_wait, true));
                }
            }
            Event::Retry { node } => {
                for frame in std::mem::take(&mut self.peers[node].waiting) {
                    self.take(node, frame, (true, true));
                }
            }
            Event::Answer { node, passed } => self.answer(node, passed),
            Event::Break { node, runs } => self.lose(node, runs),
            Event::Crowd { node, is } => self.world.crowded[node] = is,
            Event::Unblock { connection } => {
                self.order(connection).resume_stalled(|_, _| true);
                self.batch(connection);
            }
        }
    }

    fn command(&mut self, known: Known) {
        let connection = known.connection;
        self.world.commands.push(known);
        let number = self.world.commands.len() - 1;
        if !self.order(connection).is_busy(&slots(&[known.slot]))
            && let Access::Run = self.world.access(0, known)
        {
            let execution = self.world.run(number);
            return self.world.reply(number, Some(execution));
        }
        let reply_index = self.connections[connection].replies.reserve();
        let head = head(if known.write { "set" } else { "get" });
        self.connections[connection].places.insert(reply_index, number);
        let owner = self.world.owner(0, known.slot);
        let topology = self.world.heard[0] as u64;
        let route = || (owner != 0).then_some(Route { owner, index: owner, topology });
        let write = |out: &mut BytesMut| out.extend_from_slice(&number.to_le_bytes());
        if !self.order(connection).join(slot(known.slot), (reply_index, head, 1), 0, route, write) {
            self.wait(number, reply_index, head, slots(&[known.slot]));
        }
    }

    fn wait(&mut self, number: usize, reply_index: ReplyIndex, head: RequestHead, slots: Slots) {
        let request = number.to_le_bytes().to_vec();
        let command = PendingCommand {
            needs_other_slots: false.into(),
            reply_index,
            head,
            slots,
            request,
            arrival_ms: 0,
        };
        let started = self.order(self.world.commands[number].connection).wait(command);
        self.world.started.extend(started);
    }

    /// Runs a command on two slots. It is not split here: it runs everywhere at once when it ends.
    fn both(&mut self, connection: usize, first: u16) {
        let mut numbers = [first, (first + 1) % SLOTS];
        numbers.sort_unstable();
        for slot in numbers {
            self.world.commands.push(Known { connection, slot, write: true });
        }
        let reply_index = self.connections[connection].replies.reserve();
        self.wait(self.world.commands.len() - 2, reply_index, head("set"), slots(&numbers));
    }

    fn end(&mut self) {
        if let Some(command) = self.world.started.pop() {
            let first = number(&command.request);
            for number in [first, first + 1] {
                let execution = self.world.run(number);
                self.world.reply(number, Some(execution));
            }
            self.order(self.world.commands[first].connection).release(&command, 0);
        }
    }

    fn batch(&mut self, connection: usize) {
        self.send(connection, |order| order.next_to_send(FRAMES_MAX));
    }

    fn send(
        &mut self,
        connection: usize,
        next: impl Fn(&mut CommandOrder<usize>) -> Option<FrameId>,
    ) {
        let Some(mut order) = self.connections[connection].order.take() else { return };
        order.advance(&mut self.world);
        while let Some(id) = next(&mut order) {
            let frame = order.frame(id).expect("it leaves");
            let topology = frame.topology as usize;
            let numbers = (0..frame.commands.len()).map(|index| number(frame.request(index)));
            let commands = numbers.enumerate().collect();
            let id = (connection, id);
            self.peers[frame.owner].frames.push_back(Travelling { id, topology, commands });
        }
        if order.is_empty() {
            let bytes = order.recycle();
            self.spare_orders.put(order, bytes);
        } else {
            self.connections[connection].order = Some(order);
        }
    }

    /// Opens a closed slot. Its owner may change only if the old one has received all earlier decisions.
    fn open(&mut self, slot: usize, owner: Option<usize>) {
        if !std::mem::replace(&mut self.world.closed[slot], false) {
            return;
        }
        if let Some(owner) = owner {
            let mut next = *self.world.decisions.last().expect("at least one");
            next[slot] = owner;
            self.world.decisions.push(next);
        }
    }

    fn take(&mut self, node: usize, frame: Travelling, (may_wait, answers): (bool, bool)) {
        let id = frame.id;
        let (verdicts, rest) = self.world.take(node, frame, may_wait);
        if answers && !verdicts.is_empty() {
            self.peers[node].answers.push_back((id, verdicts));
        }
        if answers {
            self.peers[node].waiting.extend(rest);
        }
    }

    fn answer(&mut self, node: usize, passed: usize) {
        let answers = &mut self.peers[node].answers;
        let Some((id, _)) = answers.get(passed).or(answers.front()) else { return };
        // The answers to one frame keep their order.
        let position = answers.iter().position(|(other, _)| other == id).expect("found");
        let ((connection, id), verdicts) = answers.remove(position).expect("found");
        for (index, verdict) in verdicts {
            let sent = self.order(connection).unsettled(id, index).expect("settled once");
            let settled = match verdict {
                Some(execution) => {
                    self.world.reply(
                        self.connections[connection].places[&sent.reply_index],
                        Some(execution),
                    );
                    FrameOutcome::Answered
                }
                None => FrameOutcome::Stalled(WaitReason::Unavailable),
            };
            self.order(connection).settle(id, index, settled);
        }
    }

    fn lose(&mut self, node: usize, runs: bool) {
        let peer = std::mem::take(&mut self.peers[node]);
        let mut lost: Vec<Sender> = peer.answers.iter().map(|(id, _)| *id).collect();
        lost.extend(peer.waiting.iter().map(|frame| frame.id));
        for frame in peer.frames {
            lost.push(frame.id);
            if runs {
                self.take(node, frame, (true, false));
            }
        }
        for (connection, id) in lost {
            for (index, sent, again) in self.order(connection).all_unknown(id) {
                let number = self.connections[connection].places[&sent.reply_index];
                let settled = match again {
                    true => FrameOutcome::Stalled(WaitReason::Unreachable(String::new())),
                    false => {
                        self.world.reply(number, None);
                        self.world.unknown.push(number);
                        FrameOutcome::Answered
                    }
                };
                self.order(connection).settle(id, index, settled);
            }
        }
    }

    /// Runs everything to its end, and checks the result.
    pub(super) fn finish(mut self) {
        self.world.closed = [false; SLOTS as usize];
        self.world.crowded = [false; NODES];
        let mut rounds = 0;
        while self.connections.iter().any(|it| it.order.is_some()) {
            rounds += 1;
            assert!(rounds < 10_000, "every command comes to an end");
            self.world.heard = [self.world.decisions.len() - 1; NODES];
            (0..CONNECTIONS).for_each(|connection| self.step(Event::Unblock { connection }));
            self.step(Event::End);
            for node in 1..NODES {
                self.step(Event::Retry { node });
                self.step(Event::Take { node });
                self.step(Event::Answer { node, passed: 0 });
            }
        }
        assert_eq!(self.world.replied.len(), self.world.commands.len(), "each has its reply");
        for (slot, ran) in &self.world.ran {
            let answering = ran
                .iter()
                .enumerate()
                .filter(|(execution, number)| self.world.replied[*number] == Some(*execution));
            let numbers: Vec<usize> = answering.map(|(_, number)| *number).collect();
            for connection in 0..CONNECTIONS {
                let own =
                    numbers.iter().filter(|it| self.world.commands[**it].connection == connection);
                assert!(own.is_sorted(), "connection {connection}, slot {slot}: {numbers:?}");
            }
        }
        for (number, known) in self.world.commands.iter().enumerate() {
            let ran = self.world.ran.get(&known.slot);
            let times = ran.map_or(0, |ran| ran.iter().filter(|&&other| other == number).count());
            let is_known = !self.world.unknown.contains(&number);
            assert!(!known.write || times <= 1, "write {number} ran {times} times");
            assert!(!is_known || times >= 1, "{number} has a reply and did not run");
        }
    }
}
