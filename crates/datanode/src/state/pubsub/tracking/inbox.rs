//! The invalidations for one client that its connection has not taken yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulet_resp::{Reply, Version};

use super::INVALIDATE_CHANNEL;

/// Approximate memory of a pending key besides its name, in bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// What a client has to drop from its cache.
#[derive(Debug, Clone, Copy)]
pub(super) enum Invalidation<'a> {
    /// A key that it has read.
    Key(&'a [u8]),
    /// A key with one of its prefixes, which is named by its subscription.
    Broadcast { prefix: &'a Arc<[u8]>, key: &'a [u8] },
    /// All keys.
    Flush,
}

/// The pending invalidations of one client.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    keys: Vec<Box<[u8]>>,
    by_prefix: BTreeMap<Arc<[u8]>, BTreeSet<Box<[u8]>>>,
    has_flush: bool,
    /// The id of the client to which this one redirects, if that has missed an invalidation because it is gone.
    pub(super) broken_redirect: Option<u64>,
    /// Approximate memory of the keys.
    pub(super) bytes: usize,
}

impl Inbox {
    pub(super) fn add(&mut self, invalidation: Invalidation<'_>) {
        match invalidation {
            // The flush is sent last, so it covers later changes too.
            _ if self.has_flush => {}
            Invalidation::Flush => self.has_flush = true,
            Invalidation::Key(key) => {
                self.keys.push(key.into());
                self.bytes += KEY_OVERHEAD_BYTES + key.len();
            }
            Invalidation::Broadcast { prefix, key } => {
                if self.by_prefix.entry(Arc::clone(prefix)).or_default().insert(key.into()) {
                    self.bytes += KEY_OVERHEAD_BYTES + key.len();
                }
            }
        }
    }

    /// Frees the keys, and invalidates all keys instead.
    pub(super) fn replace_with_flush(&mut self) {
        *self = Self { has_flush: true, broken_redirect: self.broken_redirect, ..Self::default() };
    }

    /// Writes the invalidations as pushes, or in RESP2 as messages of pub/sub.
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        let is_resp3 = reply.version() == Version::Resp3;
        let head: &[&[u8]] =
            if is_resp3 { &[b"invalidate"] } else { &[b"message", INVALIDATE_CHANNEL] };
        let begin = |reply: &mut Reply<'_>| {
            reply.push(head.len() + 1);
            head.iter().for_each(|word| reply.bulk(word));
        };
        for key in &self.keys {
            begin(reply);
            reply.array(1);
            reply.bulk(key);
        }
        for keys in self.by_prefix.values() {
            begin(reply);
            reply.array(keys.len());
            keys.iter().for_each(|key| reply.bulk(key));
        }
        if self.has_flush {
            begin(reply);
            reply.null();
        }
        if let Some(id) = self.broken_redirect.filter(|_| is_resp3) {
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.integer(id.cast_signed());
        }
    }
}
