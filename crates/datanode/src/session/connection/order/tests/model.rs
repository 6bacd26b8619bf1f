//! A cluster of three nodes as seen by one connection on node 0. Decisions about slots reach the nodes one by one and
//! at different times; frames and answers are delivered by events.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;
use crate::peer::{DeferReason, DeferredSlots};

const NODES: usize = 3;
const SLOTS: u16 = 3;

#[derive(Debug, Clone)]
pub(super) enum Event {
    /// The client sends a command.
    Command { slot: u16, write: bool },
    /// The client sends a command on two slots.
    Both { slot: u16 },
    /// The connection's loop ends a batch.
    Batch,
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
    /// The next answer of a node arrives.
    Answer { node: usize },
    /// The link to a node breaks; frames that it has not received may run or not.
    Break { node: usize, runs: bool },
    /// The limit for waiting commands is reached at a node, or no longer.
    Crowd { node: usize, is: bool },
    /// The connection tries stalled commands again.
    Unblock,
}

impl Event {
    pub(super) fn any() -> impl Strategy<Value = Self> {
        let slot = 0..SLOTS;
        let node = 1..NODES;
        prop_oneof![
            8 => (slot.clone(), any::<bool>())
                .prop_map(|(slot, write)| Self::Command { slot, write }),
            1 => slot.clone().prop_map(|slot| Self::Both { slot }),
            4 => Just(Self::Batch),
            1 => Just(Self::End),
            1 => slot.clone().prop_map(|slot| Self::Close { slot }),
            1 => (slot, prop::option::of(0..NODES))
                .prop_map(|(slot, owner)| Self::Open { slot, owner }),
            2 => (0..NODES).prop_map(|node| Self::Hear { node }),
            4 => node.clone().prop_map(|node| Self::Take { node }),
            1 => node.clone().prop_map(|node| Self::Retry { node }),
            4 => node.clone().prop_map(|node| Self::Answer { node }),
            1 => (node, any::<bool>()).prop_map(|(node, runs)| Self::Break { node, runs }),
            1 => (1..NODES, any::<bool>()).prop_map(|(node, is)| Self::Crowd { node, is }),
            2 => Just(Self::Unblock),
        ]
    }
}

/// A command in the model; its request is its number.
#[derive(Clone, Copy)]
struct Known {
    slot: u16,
    write: bool,
}

/// The outcome of each command of a frame at the owner.
type Verdicts = Vec<(usize, Option<usize>)>;

/// A frame at a node, or the part of it that waits.
struct Travelling {
    id: FrameId,
    topology: usize,
    /// Index in the frame, and number of the command.
    commands: Vec<(usize, usize)>,
}

#[derive(Default)]
struct PubSubPeer {
    frames: VecDeque<Travelling>,
    waiting: Vec<Travelling>,
    answers: VecDeque<(FrameId, Verdicts)>,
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
                topology: self.heard[0] as u64,
            }),
        }
    }

    fn start(&mut self, command: Rc<PendingCommand>) {
        self.started.push(command);
    }
}

fn number(request: &[u8]) -> usize {
    usize::from_le_bytes(request.try_into().expect("a number"))
}

pub(super) struct Model {
    world: World,
    order: CommandOrder<usize>,
    replies: ReplyQueue,
    peers: [PubSubPeer; NODES],
    places: BTreeMap<ReplyIndex, usize>,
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
            order: CommandOrder::default(),
            replies: ReplyQueue::default(),
            peers: Default::default(),
            places: BTreeMap::new(),
        }
    }

    pub(super) fn step(&mut self, event: Event) {
        match event {
            Event::Command { slot, write } => self.command(slot, write),
            Event::Both { slot } => self.both(slot),
            Event::Batch => self.batch(),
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
            Event::Answer { node } => self.answer(node),
            Event::Break { node, runs } => self.lose(node, runs),
            Event::Crowd { node, is } => self.world.crowded[node] = is,
            Event::Unblock => {
                self.order.resume_stalled();
                self.batch();
            }
        }
    }

    fn command(&mut self, number: u16, write: bool) {
        let known = Known { slot: number, write };
        self.world.commands.push(known);
        let number = self.world.commands.len() - 1;
        if !self.order.is_busy(&slots(&[known.slot]))
            && let Access::Run = self.world.access(0, known)
        {
            let execution = self.world.run(number);
            return self.world.reply(number, Some(execution));
        }
        let reply_index = self.replies.reserve();
        let head = head(if write { "set" } else { "get" });
        self.places.insert(reply_index, number);
        let owner = self.world.owner(0, known.slot);
        let topology = self.world.heard[0] as u64;
        let route = || (owner != 0).then_some((Route { owner, topology }, 0));
        let write = |out: &mut BytesMut| out.extend_from_slice(&number.to_le_bytes());
        if !self.order.join(slot(known.slot), (reply_index, head, 1), route, write) {
            let request = number.to_le_bytes().to_vec();
            let slots = slots(&[known.slot]);
            self.order.wait(PendingCommand {
                reply_index,
                head,
                slots,
                request,
                deadline: Cell::default(),
            });
        }
    }

    /// Runs a command on two slots. It is not split here: it runs everywhere at once when it ends.
    fn both(&mut self, first: u16) {
        let mut numbers = [first, (first + 1) % SLOTS];
        numbers.sort_unstable();
        for slot in numbers {
            self.world.commands.push(Known { slot, write: true });
        }
        let number = self.world.commands.len() - 2;
        let reply_index = self.replies.reserve();
        let head = head("set");
        let request = number.to_le_bytes().to_vec();
        self.order.wait(PendingCommand {
            reply_index,
            head,
            slots: slots(&numbers),
            request,
            deadline: Cell::default(),
        });
    }

    fn end(&mut self) {
        if let Some(command) = self.world.started.pop() {
            let first = number(&command.request);
            for number in [first, first + 1] {
                let execution = self.world.run(number);
                self.world.reply(number, Some(execution));
            }
            self.order.release(&command);
        }
    }

    fn batch(&mut self) {
        self.order.advance(&mut self.world);
        while let Some(id) = self.order.next_to_send() {
            let frame = self.order.frame(id).expect("it leaves");
            let topology = frame.topology as usize;
            let owner = frame.owner;
            let numbers = (0..frame.commands.len()).map(|index| number(frame.request(index)));
            let commands = numbers.enumerate().collect();
            self.peers[owner].frames.push_back(Travelling { id, topology, commands });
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

    fn answer(&mut self, node: usize) {
        let Some((id, verdicts)) = self.peers[node].answers.pop_front() else { return };
        for (index, verdict) in verdicts {
            let Some(sent) = self.order.unsettled(id, index) else { panic!("settled once") };
            let settled = match verdict {
                Some(execution) => {
                    self.world.reply(self.places[&sent.reply_index], Some(execution));
                    FrameOutcome::Answered
                }
                None => FrameOutcome::Stalled(WaitReason::Unavailable),
            };
            self.order.settle(id, index, settled);
        }
    }

    fn lose(&mut self, node: usize, runs: bool) {
        let peer = std::mem::take(&mut self.peers[node]);
        let mut lost: Vec<FrameId> = peer.answers.iter().map(|(id, _)| *id).collect();
        lost.extend(peer.waiting.iter().map(|frame| frame.id));
        for frame in peer.frames {
            lost.push(frame.id);
            if runs {
                self.take(node, frame, (true, false));
            }
        }
        for id in lost {
            for (index, sent, again) in self.order.all_unknown(id) {
                let number = self.places[&sent.reply_index];
                let settled = match again {
                    true => FrameOutcome::Stalled(WaitReason::Unreachable(String::new())),
                    false => {
                        self.world.reply(number, None);
                        self.world.unknown.push(number);
                        FrameOutcome::Answered
                    }
                };
                self.order.settle(id, index, settled);
            }
        }
    }

    /// Runs everything to its end, and checks the result.
    pub(super) fn finish(mut self) {
        self.world.closed = [false; SLOTS as usize];
        self.world.crowded = [false; NODES];
        let mut rounds = 0;
        while !self.order.is_empty() {
            rounds += 1;
            assert!(rounds < 10_000, "every command comes to an end");
            self.world.heard = [self.world.decisions.len() - 1; NODES];
            self.step(Event::Unblock);
            self.step(Event::End);
            for node in 1..NODES {
                self.step(Event::Retry { node });
                self.step(Event::Take { node });
                self.step(Event::Answer { node });
            }
        }
        assert_eq!(self.world.replied.len(), self.world.commands.len(), "each has its reply");
        for (slot, ran) in &self.world.ran {
            let answering = ran
                .iter()
                .enumerate()
                .filter(|(execution, number)| self.world.replied[*number] == Some(*execution));
            let numbers: Vec<usize> = answering.map(|(_, number)| *number).collect();
            assert!(numbers.is_sorted(), "slot {slot}: {numbers:?}");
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
