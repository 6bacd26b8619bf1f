//! Breadth-first search through all reachable states of a system.

use std::collections::HashSet;
use std::hash::{Hash, Hasher};

/// A system whose states are searched.
pub(super) trait TransitionSystem: Clone + Hash {
    /// One possible action.
    type Action;

    /// Returns the possible actions. The same state returns the same list, in the same order.
    fn actions(&self) -> Vec<Self::Action>;

    /// Returns the state after an action.
    fn after(&self, action: &Self::Action) -> Self;

    /// Returns a violated invariant of this state, if there is one.
    fn fault(&self) -> Option<String>;

    /// Returns what stays wrong if there are no more faults and all pending work is done.
    fn liveness_violation(&self) -> Option<String>;

    /// Returns a copy that records its actions from here on, one line each.
    fn with_action_log(&self) -> Self;

    /// Returns the recorded lines.
    fn action_log(&self) -> Vec<String>;
}

/// The result of a search.
#[derive(Debug)]
pub(super) struct SearchReport {
    /// Number of distinct states.
    pub(super) states: usize,
    /// Length of the longest of the shortest ways to a state.
    pub(super) depth: usize,
    /// Whether all states were searched; else the search ended at its limit.
    pub(super) complete: bool,
    /// The violation, and one of the shortest ways to it.
    pub(super) fault: Option<(String, Vec<String>)>,
}

/// One in this many states is checked for liveness, which takes as long as searching many states.
const LIVENESS_SAMPLE: u128 = 16;

/// How a state was reached: by the action with this number, from that state.
struct ParentEdge {
    from: u32,
    choice: u16,
}

/// Searches all states that can be reached from `initial`, up to `states_max`, and stops at the first violation.
pub(super) fn explore<S: TransitionSystem>(initial: &S, states_max: usize) -> SearchReport {
    let mut seen = HashSet::from([fingerprint(initial)]);
    let mut steps = vec![ParentEdge { from: 0, choice: 0 }];
    let mut level = vec![(0_u32, initial.clone())];
    let mut report = SearchReport { states: 1, depth: 0, complete: true, fault: None };
    while !level.is_empty() {
        let mut next = Vec::new();
        for (number, state) in level {
            for (choice, action) in state.actions().iter().enumerate() {
                let after = state.after(action);
                let print = fingerprint(&after);
                if !seen.insert(print) {
                    continue;
                }
                steps.push(ParentEdge { from: number, choice: choice as u16 });
                let found = (steps.len() - 1) as u32;
                let liveness_violation = || match print % LIVENESS_SAMPLE {
                    0 => after.liveness_violation(),
                    _ => None,
                };
                if let Some(fault) = after.fault().or_else(liveness_violation) {
                    report.states = steps.len();
                    report.depth += 1;
                    report.fault = Some((fault, path_to(initial, &steps, found)));
                    return report;
                }
                if steps.len() >= states_max {
                    report.states = steps.len();
                    report.complete = false;
                    return report;
                }
                next.push((found, after));
            }
        }
        report.depth += usize::from(!next.is_empty());
        level = next;
    }
    report.states = steps.len();
    report
}

/// Returns the actions that lead from the initial state to this one.
fn path_to<S: TransitionSystem>(initial: &S, steps: &[ParentEdge], to: u32) -> Vec<String> {
    let mut choices = Vec::new();
    let mut at = to;
    while at != 0 {
        let step = &steps[at as usize];
        choices.push(step.choice);
        at = step.from;
    }
    let mut state = initial.with_action_log();
    for choice in choices.into_iter().rev() {
        let action = state.actions().swap_remove(usize::from(choice));
        state = state.after(&action);
    }
    state.action_log()
}

/// Returns a hash of 128 bits, so that two of many million states do not collide.
pub(super) fn fingerprint(state: &impl Hash) -> u128 {
    let mut print = Fingerprint { halves: [1, 2] };
    state.hash(&mut print);
    u128::from(print.halves[0]) << 64 | u128::from(print.halves[1])
}

/// Computes two different sums. A search spends most of its time here.
struct Fingerprint {
    halves: [u64; 2],
}

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|&word| self.write_u64(u64::from_le_bytes(word)));
        for &byte in rest {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u8(&mut self, word: u8) {
        self.write_u64(u64::from(word));
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_u64(&mut self, word: u64) {
        const ODD: [u64; 2] = [0x9E37_79B9_7F4A_7C15, 0xD6E8_FEB8_6659_FD93];
        for (half, odd) in self.halves.iter_mut().zip(ODD) {
            *half = (half.rotate_left(23) ^ word).wrapping_mul(odd);
            *half ^= *half >> 32;
        }
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.halves[0]
    }
}
