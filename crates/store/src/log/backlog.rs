//! The log of writes that the target of a slot's export has not received yet, and its limits.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::log::Effect;

/// Size of one block of the log. A growing log allocates new blocks and copies nothing.
const BLOCK_BYTES_MAX: usize = 64 * 1024;

/// Limits for the logs of one keyspace. Writes are never refused: a log beyond its limit ends the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Largest log of one slot, in bytes.
    pub slot_bytes_max: usize,
    /// Largest sum of all logs, in bytes.
    pub total_bytes_max: usize,
}

impl Default for LogLimits {
    fn default() -> LogLimits {
        LogLimits { slot_bytes_max: 32 * 1024 * 1024, total_bytes_max: 128 * 1024 * 1024 }
    }
}

/// The slot changed faster than its export could be sent. The log was dropped and the export must be aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the slot changes faster than it can be exported")]
pub struct LogOverflow;

/// The total size of all logs of one keyspace.
#[derive(Debug, Default)]
pub(crate) struct SlotLogBudget {
    pub(crate) limits: LogLimits,
    bytes: AtomicUsize,
}

impl SlotLogBudget {
    pub(crate) fn new(limits: LogLimits) -> SlotLogBudget {
        SlotLogBudget { limits, bytes: AtomicUsize::new(0) }
    }

    /// Returns the bytes of all logs.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> Result<(), LogOverflow> {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > self.limits.total_bytes_max {
            self.release(bytes);
            return Err(LogOverflow);
        }
        Ok(())
    }

    /// Counts the bytes of a restored backlog, whatever the limit is.
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// The log of one slot.
///
/// Invariant: `bytes` is the total length of the blocks and is included in [`SlotLogBudget`]. No block is empty.
/// A clone shares the blocks and is not included.
#[derive(Clone, Default)]
pub(crate) struct Backlog {
    blocks: VecDeque<Arc<Vec<u8>>>,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an effect.
    pub(crate) fn push(
        &mut self,
        effect: Effect<'_>,
        budget: &SlotLogBudget,
    ) -> Result<(), LogOverflow> {
        let bytes = effect.encoded_bytes();
        if self.bytes + bytes > budget.limits.slot_bytes_max {
            return Err(LogOverflow);
        }
        budget.take(bytes)?;
        self.bytes += bytes;
        match self.blocks.back_mut() {
            Some(block) if block.len() + bytes <= BLOCK_BYTES_MAX => {
                effect.encode(Arc::make_mut(block))
            }
            Some(_) | None => {
                let mut block = Vec::new();
                effect.encode(&mut block);
                self.blocks.push_back(Arc::new(block));
            }
        }
        Ok(())
    }

    /// Removes the oldest block if it has at most `bytes_max` bytes.
    pub(crate) fn pop(&mut self, bytes_max: usize, budget: &SlotLogBudget) -> Option<Vec<u8>> {
        let block = self.blocks.pop_front_if(|block| block.len() <= bytes_max)?;
        self.bytes -= block.len();
        budget.release(block.len());
        Some(Arc::unwrap_or_clone(block))
    }

    /// Drops all blocks.
    pub(crate) fn clear(&mut self, budget: &SlotLogBudget) {
        budget.release(self.bytes);
        *self = Backlog::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::Db;

    const LIMITS: LogLimits = LogLimits { slot_bytes_max: 100_000, total_bytes_max: 150_000 };

    fn append(log: &mut Backlog, budget: &SlotLogBudget, bytes: usize) -> Result<(), LogOverflow> {
        let suffix = &vec![7; bytes][..];
        log.push(Effect::Append { db: Db::default(), key: b"k", suffix }, budget)
    }

    #[test]
    fn what_was_pushed_is_popped_in_order_and_leaves_the_account() {
        let budget = SlotLogBudget::new(LIMITS);
        let mut log = Backlog::default();
        let mut pushed = Vec::new();
        for bytes in [10, 40_000, 30_000, 5] {
            append(&mut log, &budget, bytes).unwrap();
            let suffix = &vec![7; bytes][..];
            Effect::Append { db: Db::default(), key: b"k", suffix }.encode(&mut pushed);
        }
        assert_eq!((log.bytes(), budget.bytes()), (pushed.len(), pushed.len()));
        assert_eq!(log.pop(10, &budget), None, "the oldest block is larger");
        let popped: Vec<u8> =
            std::iter::from_fn(|| log.pop(usize::MAX, &budget)).flatten().collect();
        assert_eq!(popped, pushed);
        assert_eq!((log.bytes(), budget.bytes()), (0, 0));
    }

    #[test]
    fn a_slot_and_all_slots_together_have_a_limit() {
        let budget = SlotLogBudget::new(LIMITS);
        let mut one = Backlog::default();
        let mut other = Backlog::default();
        append(&mut one, &budget, 90_000).unwrap();
        assert_eq!(append(&mut one, &budget, 20_000), Err(LogOverflow));
        append(&mut other, &budget, 50_000).unwrap();
        assert_eq!(append(&mut other, &budget, 20_000), Err(LogOverflow));
        one.clear(&budget);
        append(&mut other, &budget, 20_000).unwrap();
        other.clear(&budget);
        assert_eq!(budget.bytes(), 0);
    }
}
