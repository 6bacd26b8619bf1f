//! The MESSAGES frame of the peer link, and its acknowledgement.
//!
//! ```text
//! frame  = MESSAGES id session sequence version through publishing lost skipped record...
//! record = tag number name text       unused arguments are empty
//! ```
//!
//! The tag `R` begins a snapshot, and `B` is a barrier. `S` with an index into [`KINDS`] sets a number of subscribers.
//! `M` with the index of a [`DeliveryScope`] is a message.
//!
//! The answer is an `ANSWER` frame with an [`Acknowledgement`]. Its body is empty if the sender is not a known member.

use std::borrow::Cow;
use std::sync::Arc;

use annulet_commands::{ChannelKind, PubSubMessage};
use annulet_resp::{Args, write_request};
use bytes::BytesMut;

use crate::util::parse::number;

/// Approximate memory of a queued message or change without its names and text, in bytes.
pub(crate) const RECORD_BYTES: usize = 128;
/// The kinds of subscriptions, in the order of their codes.
pub(crate) const KINDS: [ChannelKind; 6] = [
    ChannelKind::Named,
    ChannelKind::Pattern,
    ChannelKind::Sharded,
    ChannelKind::Monitor,
    ChannelKind::Tracking,
    ChannelKind::Redirect,
];
/// The audiences, in the order of their codes.
const AUDIENCES: [DeliveryScope; 7] = [
    DeliveryScope::Channel,
    DeliveryScope::ShardChannel,
    DeliveryScope::KeyEvent,
    DeliveryScope::Monitor,
    DeliveryScope::KeyChange,
    DeliveryScope::InvalidateAll,
    DeliveryScope::Redirect,
];
/// Arguments of a frame before its records, and of each record.
const HEADER_ARGS: usize = 9;
const RECORD_ARGS: usize = 4;

/// Which subscribers of its channel a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryScope {
    /// PUBLISH: subscribers by name or pattern.
    Channel,
    /// SPUBLISH: subscribers by SSUBSCRIBE.
    ShardChannel,
    /// A keyspace event: subscribers on the client port, and on the cluster port of the key's owner.
    KeyEvent,
    /// A line of MONITOR: all monitors, but on the cluster port only those of the client's node.
    Monitor,
    /// For trackers: the channel is a tagged key, the text the id of the tracker that has changed it, if any.
    KeyChange,
    /// For trackers: any key may have changed. The channel is empty.
    InvalidateAll,
    /// An invalidation for the client whose id is the channel. The text is a tagged key, or empty for all keys.
    Redirect,
}

impl DeliveryScope {
    pub(crate) fn kind(self) -> ChannelKind {
        match self {
            Self::ShardChannel => ChannelKind::Sharded,
            Self::Monitor => ChannelKind::Monitor,
            Self::KeyChange | Self::InvalidateAll => ChannelKind::Tracking,
            Self::Redirect => ChannelKind::Redirect,
            Self::Channel | Self::KeyEvent => ChannelKind::Named,
        }
    }
}

/// A message of a client, or a keyspace event.
#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) audience: DeliveryScope,
    pub(crate) channel: Vec<u8>,
    pub(crate) text: Vec<u8>,
}

impl From<PubSubMessage> for Publication {
    fn from(PubSubMessage { kind, channel, text }: PubSubMessage) -> Self {
        let is_sharded = kind == ChannelKind::Sharded;
        let audience =
            if is_sharded { DeliveryScope::ShardChannel } else { DeliveryScope::Channel };
        Self { audience, channel, text }
    }
}

/// A message on its way to one node.
#[derive(Debug)]
pub(crate) struct OutboundPublication {
    pub(crate) message: Arc<Publication>,
    /// For a speculative message, the version of the receiver's subscriptions in which it has no subscriber.
    pub(crate) unwanted_at: Option<u64>,
}

impl OutboundPublication {
    pub(crate) fn bytes(&self) -> usize {
        RECORD_BYTES + self.message.channel.len() + self.message.text.len()
    }
}

/// A change of the replica of a node's subscription counts.
#[derive(Debug, Clone)]
pub(crate) enum SubscriptionDelta {
    /// Begins a snapshot: all counts are 0.
    Reset,
    /// Sets the number of subscribers of a channel or pattern.
    Set { kind: ChannelKind, name: Arc<[u8]>, count: u64 },
    /// Changes no count. It is there to be acknowledged.
    Barrier,
}

impl SubscriptionDelta {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Set { name, .. } => RECORD_BYTES + name.len(),
            Self::Reset | Self::Barrier => RECORD_BYTES,
        }
    }
}

/// The messages and changed subscription counts that one node sends to another in one request.
#[derive(Debug, Default)]
pub(crate) struct MessageBatch {
    /// Changes when the sender has lost its replica of the receiver's counts.
    pub(crate) session: u64,
    /// Rises with each batch, and stays the same when one is repeated.
    pub(crate) sequence: u64,
    /// The version of the sender's subscriptions after the changes; 0 without changes and within a snapshot.
    pub(crate) version: u64,
    /// No message up to this number is in a later batch.
    pub(crate) through: u64,
    /// Whether more messages for subscribers of the receiver are likely to follow.
    pub(crate) is_publishing: bool,
    /// Whether messages for subscribers of the receiver were dropped before this batch.
    pub(crate) has_lost: bool,
    /// The lowest [`OutboundPublication::unwanted_at`] of the speculative messages that were dropped.
    pub(crate) skipped_at: Option<u64>,
    pub(crate) changes: Vec<SubscriptionDelta>,
    pub(crate) messages: Vec<OutboundPublication>,
}

/// Returns a number as an argument, which is empty for `None`.
fn word<'a>(value: Option<u64>) -> Cow<'a, [u8]> {
    value.map(|value| value.to_string().into_bytes()).unwrap_or_default().into()
}

impl MessageBatch {
    /// Appends the frame, as request `id` of a link.
    pub(crate) fn encode<'a>(&'a self, id: u64, out: &mut BytesMut) {
        let mut words = vec![Cow::from(b"MESSAGES")];
        let is_publishing = self.is_publishing.into();
        let has_lost = self.has_lost.into();
        let header =
            [id, self.session, self.sequence, self.version, self.through, is_publishing, has_lost];
        words.extend(header.map(Some).into_iter().chain([self.skipped_at]).map(word));
        let mut record = |tag: &'a [u8], value, name: &'a [u8], text: &'a [u8]| {
            words.extend([tag.into(), word(value), name.into(), text.into()]);
        };
        for change in &self.changes {
            match change {
                SubscriptionDelta::Reset => record(b"R", None, b"", b""),
                SubscriptionDelta::Barrier => record(b"B", None, b"", b""),
                SubscriptionDelta::Set { kind, name, count } => {
                    record(
                        [b"S0", b"S1", b"S2", b"S3", b"S4", b"S5"][*kind as usize],
                        Some(*count),
                        name,
                        b"",
                    );
                }
            }
        }
        for OutboundPublication { message, unwanted_at } in &self.messages {
            let tag =
                [b"M0", b"M1", b"M2", b"M3", b"M4", b"M5", b"M6", b"M7"][message.audience as usize];
            record(tag, *unwanted_at, &message.channel, &message.text);
        }
        write_request(out, words.iter().map(|word| &**word));
    }

    /// Decodes a frame. `None`: it is damaged.
    pub(crate) fn decode(args: Args<'_>) -> Option<Self> {
        args.len().checked_sub(HEADER_ARGS).filter(|rest| rest.is_multiple_of(RECORD_ARGS))?;
        let mut batch = Self {
            session: number(args.at(2))?,
            sequence: number(args.at(3))?,
            version: number(args.at(4))?,
            through: number(args.at(5))?,
            is_publishing: args.at(6) == b"1",
            has_lost: args.at(7) == b"1",
            skipped_at: number(args.at(8)),
            ..Self::default()
        };
        for at in (HEADER_ARGS..args.len()).step_by(RECORD_ARGS) {
            let value = number(args.at(at + 1));
            let name = args.at(at + 2);
            let text = args.at(at + 3);
            match args.at(at) {
                b"R" => batch.changes.push(SubscriptionDelta::Reset),
                b"B" => batch.changes.push(SubscriptionDelta::Barrier),
                [b'S', code @ ..] => {
                    let kind = *KINDS.get(number::<usize>(code)?)?;
                    batch.changes.push(SubscriptionDelta::Set {
                        kind,
                        name: name.into(),
                        count: value?,
                    });
                }
                [b'M', code @ ..] => {
                    let audience = *AUDIENCES.get(number::<usize>(code)?)?;
                    let message =
                        Publication { audience, channel: name.to_vec(), text: text.to_vec() };
                    batch.messages.push(OutboundPublication {
                        message: Arc::new(message),
                        unwanted_at: value,
                    });
                }
                _ => return None,
            }
        }
        Some(batch)
    }
}

/// The answer to a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Acknowledgement {
    /// The version of the answering node's subscriptions on which it grants a lease; 0: it grants none.
    pub(crate) lease_version: u64,
    /// The number of the answering node's last message for subscribers of the asking one.
    pub(crate) announced: u64,
}

impl Acknowledgement {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.lease_version.to_le_bytes(), self.announced.to_le_bytes()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (version, announced) = bytes.split_first_chunk()?;
        let announced = u64::from_le_bytes(announced.try_into().ok()?);
        Some(Self { lease_version: u64::from_le_bytes(*version), announced })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::recorded_frames::{assert_recorded, recorded};

    #[test]
    fn a_batch_with_every_kind_of_record_reads_as_it_was_written() {
        // Each record is named after its kind, so the recording shows which code stands for which kind.
        let count = |kind: ChannelKind| SubscriptionDelta::Set {
            kind,
            name: format!("{kind:?}").as_bytes().into(),
            count: 7,
        };
        let message = |audience: DeliveryScope| {
            let channel = format!("{audience:?}").into_bytes();
            let message = Arc::new(Publication { audience, channel, text: b"text".to_vec() });
            OutboundPublication { message, unwanted_at: Some(8) }
        };
        let changes = [SubscriptionDelta::Reset, SubscriptionDelta::Barrier];
        let batch = MessageBatch {
            session: 2,
            sequence: 3,
            version: 4,
            through: 5,
            is_publishing: true,
            has_lost: false,
            skipped_at: Some(6),
            changes: changes.into_iter().chain(KINDS.map(count)).collect(),
            messages: AUDIENCES.map(message).into(),
        };
        let frame = recorded("MESSAGES", |out| batch.encode(9, out));
        let decoded = MessageBatch::decode(frame.as_args()).expect("a batch");
        assert_eq!(format!("{decoded:?}"), format!("{batch:?}"));

        let bytes = Acknowledgement { lease_version: 1, announced: 2 }.encode();
        assert_recorded("answer to MESSAGES", &bytes);
        assert_eq!(Acknowledgement::decode(&bytes).expect("an answer").encode(), bytes);
    }
}
