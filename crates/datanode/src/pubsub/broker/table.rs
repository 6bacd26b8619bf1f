//! Subscriptions by channel and pattern: the mailboxes of this node, or the counts of another one.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use annulet_commands::{ChannelKind, Glob, Mode};

use super::batch::{DeliveryScope, KINDS, Publication, RECORD_BYTES, SubscriptionDelta};
use super::mailbox::{Mailbox, PushMessage};

/// A value for each channel and pattern that has subscribers.
#[derive(Debug, Default)]
pub(crate) struct ChannelTable<T> {
    kinds: [BTreeMap<Arc<[u8]>, T>; KINDS.len()],
    bytes: usize,
}

/// An entry of a table that applies to a channel.
pub(crate) struct ChannelMatch<'a, T> {
    /// `None` for the entry of the channel itself.
    pattern: Option<&'a [u8]>,
    pub(crate) value: &'a T,
}

/// Where a message was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageOrigin {
    Local,
    Remote,
}

impl<T> ChannelTable<T> {
    pub(crate) fn of(&self, kind: ChannelKind) -> &BTreeMap<Arc<[u8]>, T> {
        &self.kinds[kind as usize]
    }

    /// Returns the approximate size of a snapshot of the table, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn insert(&mut self, kind: ChannelKind, name: Arc<[u8]>, value: T) {
        let bytes = RECORD_BYTES + name.len();
        if self.kinds[kind as usize].insert(name, value).is_none() {
            self.bytes += bytes;
        }
    }

    pub(crate) fn remove(&mut self, kind: ChannelKind, name: &[u8]) -> Option<T> {
        let value = self.kinds[kind as usize].remove(name)?;
        self.bytes -= RECORD_BYTES + name.len();
        Some(value)
    }

    /// Returns the entry of a channel, and then those of the patterns that match it.
    pub(crate) fn matching<'a>(
        &'a self,
        kind: ChannelKind,
        channel: &'a [u8],
    ) -> impl Iterator<Item = ChannelMatch<'a, T>> {
        let exact = self.of(kind).get(channel).map(|value| ChannelMatch { pattern: None, value });
        let patterns = self.of(ChannelKind::Pattern).iter();
        let patterns = patterns
            .take_while(move |_| kind == ChannelKind::Named)
            .filter(move |(pattern, _)| Glob::new(pattern).is_ok_and(|glob| glob.matches(channel)))
            .map(|(pattern, value)| ChannelMatch { pattern: Some(pattern), value });
        exact.into_iter().chain(patterns)
    }
}

/// Returns the entries whose names are prefixes of `key`, the longest first.
pub(super) fn prefixes_of<'a, T>(
    entries: &'a BTreeMap<Arc<[u8]>, T>,
    key: &'a [u8],
) -> impl Iterator<Item = (&'a Arc<[u8]>, &'a T)> {
    let mut rest = Some(key);
    std::iter::from_fn(move || {
        loop {
            let (name, value) =
                entries.range::<[u8], _>((Unbounded, Included(rest?))).next_back()?;
            // Each further prefix sorts before this name, so it is a prefix of the name too.
            let common = name.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == name.len() {
                rest = common.checked_sub(1).map(|length| &key[..length]);
                return Some((name, value));
            }
            rest = Some(&key[..common]);
        }
    })
}

impl ChannelTable<u64> {
    /// Returns the number of subscriptions that get a message; for trackers 1 at most.
    pub(crate) fn receivers_of(&self, Publication { audience, channel, .. }: &Publication) -> u64 {
        let prefixes = self.of(ChannelKind::Tracking);
        match audience {
            DeliveryScope::KeyChange => prefixes_of(prefixes, channel).next().is_some().into(),
            DeliveryScope::InvalidateAll => (!prefixes.is_empty()).into(),
            _ => self.receivers(audience.kind(), channel),
        }
    }

    /// Returns the number of subscriptions that get a message on this channel.
    pub(crate) fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> u64 {
        if self.bytes == 0 { 0 } else { self.matching(kind, channel).map(|it| it.value).sum() }
    }
}

impl ChannelTable<Vec<Arc<Mailbox>>> {
    /// Returns the changes that turn an empty replica into one of this table.
    pub(crate) fn counts(&self) -> impl Iterator<Item = SubscriptionDelta> {
        KINDS.into_iter().flat_map(move |kind| {
            self.of(kind).iter().map(move |(name, mailboxes)| SubscriptionDelta::Set {
                kind,
                name: Arc::clone(name),
                count: mailboxes.len() as u64,
            })
        })
    }

    /// Gives a message to its subscribers. Returns their number.
    pub(crate) fn deliver(&self, message: &Publication, origin: MessageOrigin) -> u64 {
        let Publication { audience, channel, text } = message;
        let hears = |mode: Mode| match (audience, mode) {
            (DeliveryScope::Channel | DeliveryScope::ShardChannel, _) => true,
            // A cluster client subscribes to the events of every node.
            (DeliveryScope::KeyEvent | DeliveryScope::Monitor, _) => {
                mode != Mode::Cluster || origin == MessageOrigin::Local
            }
            (
                DeliveryScope::KeyChange | DeliveryScope::InvalidateAll | DeliveryScope::Redirect,
                _,
            ) => false,
        };
        let mut count = 0;
        for ChannelMatch { pattern, value } in self.matching(audience.kind(), channel) {
            let push = match (pattern, audience) {
                (Some(pattern), _) => PushMessage::new(&[b"pmessage", pattern, channel, text]),
                (None, DeliveryScope::ShardChannel) => {
                    PushMessage::new(&[b"smessage", channel, text])
                }
                (None, DeliveryScope::Monitor) => PushMessage::line(text),
                (None, _) => PushMessage::new(&[b"message", channel, text]),
            };
            for mailbox in value.iter().filter(|mailbox| mailbox.is_open() && hears(mailbox.mode)) {
                mailbox.put(&push);
                count += 1;
            }
        }
        count
    }

    /// Closes the connections of all subscribers. Returns their number.
    pub(crate) fn close_all(&self) -> u64 {
        let mut closed = 0;
        for mailbox in self.kinds.iter().flat_map(BTreeMap::values).flatten() {
            if mailbox.is_open() {
                mailbox.disconnect();
                closed += 1;
            }
        }
        closed
    }
}
