//! A migration connection, and the receiving side behind it.

use std::collections::VecDeque;

use annulet_ring::Epoch;

use super::control_link::SlotContent;
use super::world::ModelCluster;
use crate::message::AttemptId;
use crate::migration::ImportReceipt;
use crate::slot::{SlotEvent, SlotState};

/// From the source to the target.
#[derive(Debug, Clone, Hash)]
pub(super) enum ToTarget {
    Learn { attempt: AttemptId, epoch: Epoch },
    Changes { changes: SlotContent, mark: u64 },
    Fin { changes: SlotContent, digest: u64 },
    Cancel,
    Closed,
}

/// From the target to the source.
#[derive(Debug, Clone, Hash)]
pub(super) enum ToSource {
    Learning,
    Marked(u64),
    Ready(ImportReceipt),
    Refused,
    Closed,
}

#[derive(Debug, Clone, Hash)]
pub(super) struct MigrationStream {
    pub(super) id: u32,
    pub(super) attempt: AttemptId,
    pub(super) source: usize,
    pub(super) target: usize,
    pub(super) to_target: VecDeque<ToTarget>,
    pub(super) back: VecDeque<ToSource>,
    pub(super) source_open: bool,
    pub(super) target_open: bool,
    /// Whether the link is cut, which its ends may not have noticed.
    broken: bool,
    /// The received entries.
    imported: SlotContent,
    sealed: bool,
}

impl MigrationStream {
    pub(super) fn new(id: u32, attempt: AttemptId, source: usize, target: usize) -> Self {
        Self {
            id,
            attempt,
            source,
            target,
            to_target: VecDeque::new(),
            back: VecDeque::new(),
            source_open: true,
            target_open: true,
            broken: false,
            imported: SlotContent::default(),
            sealed: false,
        }
    }

    /// Closes the source's end; the target still reads frames that are in progress.
    pub(super) fn close_source(&mut self) {
        if std::mem::replace(&mut self.source_open, false) {
            self.back.clear();
            self.to_target.push_back(ToTarget::Closed);
        }
    }

    pub(super) fn close_target(&mut self) {
        if std::mem::replace(&mut self.target_open, false) {
            self.to_target.clear();
            self.back.push_back(ToSource::Closed);
        }
    }

    pub(super) fn send_to_target(&mut self, frame: ToTarget) {
        if self.source_open && self.target_open && !self.broken {
            self.to_target.push_back(frame);
        }
    }

    fn send_to_source(&mut self, frame: ToSource) {
        if self.source_open && self.target_open && !self.broken {
            self.back.push_back(frame);
        }
    }

    /// Whether the link can still be cut.
    pub(super) fn is_whole(&self) -> bool {
        self.source_open && self.target_open && !self.broken
    }

    /// Cuts the connection: frames that are in progress are lost.
    pub(super) fn cut(&mut self) {
        self.broken = true;
        self.to_target = VecDeque::from([ToTarget::Closed]);
        self.back = VecDeque::from([ToSource::Closed]);
    }
}

impl ModelCluster {
    /// The target receives the next frame.
    pub(super) fn deliver_to_target(&mut self, id: u32) {
        let Some(index) = self.streams.iter().position(|stream| stream.id == id) else { return };
        let attempt = self.streams[index].attempt;
        let target = self.streams[index].target;
        let Some(frame) = self.streams[index].to_target.pop_front() else { return };
        let taken = match frame {
            ToTarget::Learn { attempt, epoch } => self
                .slot_event(target, SlotEvent::StartImport { attempt, epoch })
                .then_some(ToSource::Learning),
            ToTarget::Changes { changes, mark } => {
                self.start_import(index, changes).then_some(ToSource::Marked(mark))
            }
            ToTarget::Fin { changes, digest } => {
                let complete = self.start_import(index, changes)
                    && self.streams[index].imported.digest() == digest;
                let sealed = complete && self.slot_event(target, SlotEvent::Seal { attempt });
                self.streams[index].sealed = sealed;
                sealed.then(|| {
                    let receipt =
                        ImportReceipt { attempt, target: self.nodes[target].me.clone(), digest };
                    self.history.receipts.insert((attempt, receipt.target.clone()));
                    ToSource::Ready(receipt)
                })
            }
            ToTarget::Cancel => {
                self.slot_event(target, SlotEvent::DiscardImport { attempt });
                return;
            }
            ToTarget::Closed => {
                // A sealed import waits for the NameNode.
                if !self.streams[index].sealed {
                    self.slot_event(target, SlotEvent::DiscardImport { attempt });
                }
                let stream = &mut self.streams[index];
                stream.target_open = false;
                return self.streams.retain(|stream| stream.source_open || stream.target_open);
            }
        };
        if taken.is_none() {
            self.slot_event(target, SlotEvent::DiscardImport { attempt });
        }
        self.streams[index].send_to_source(taken.unwrap_or(ToSource::Refused));
    }

    fn start_import(&mut self, index: usize, changes: SlotContent) -> bool {
        let attempt = self.streams[index].attempt;
        let target = self.streams[index].target;
        let node = &mut self.nodes[target];
        let learns = matches!(
            node.slot.state(),
            SlotState::Importing { attempt: under_way, sealed: false } if *under_way == attempt
        );
        if learns {
            node.content.append(changes);
            self.streams[index].imported.append(changes);
        }
        learns
    }

    /// The source receives the next frame.
    pub(super) fn deliver_to_source(&mut self, id: u32) {
        use crate::migration::MigrationEvent;
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == id) else { return };
        let attempt = stream.attempt;
        let source = stream.source;
        let Some(frame) = stream.back.pop_front() else { return };
        let event = match frame {
            ToSource::Learning => MigrationEvent::Accepted,
            ToSource::Marked(mark) => MigrationEvent::Marked { mark, sent_bytes: 0, left_bytes: 0 },
            ToSource::Ready(receipt) => MigrationEvent::Ready(receipt),
            ToSource::Refused => ModelCluster::failed("refused"),
            ToSource::Closed => {
                stream.source_open = false;
                ModelCluster::failed("closed")
            }
        };
        self.streams.retain(|stream| stream.source_open || stream.target_open);
        self.step_migration(source, attempt, event);
    }
}
