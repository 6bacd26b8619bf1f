//! The invalidations for one client that its connection has not taken yet.

use std::sync::Arc;

use annulet_resp::{OwnedArgs, Reply, Version, write_request};
use bytes::BytesMut;

use super::INVALIDATE_CHANNEL;

/// Approximate memory of a pending key besides its name, in bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// What a client has to drop from its cache.
#[derive(Debug, Clone, Copy)]
pub(super) enum Invalidation<'a> {
    /// A key that it has read.
    Key(&'a [u8]),
    /// Keys with one of its prefixes.
    Broadcast(&'a Arc<KeyBatch>),
    /// All keys.
    All,
}

/// The keys of one message in broadcast mode. All trackers of a prefix share it.
#[derive(Debug)]
pub(super) struct KeyBatch {
    pub(super) keys: OwnedArgs,
    /// The array of the keys, which is the same in both protocol versions.
    encoded: BytesMut,
}

/// The pending invalidations of one client.
#[derive(Debug, Default)]
pub(crate) struct PendingInvalidations {
    keys: Vec<Box<[u8]>>,
    batches: Vec<Arc<KeyBatch>>,
    has_all: bool,
    /// The id of the client to which this one redirects, if that has missed an invalidation because it is gone.
    pub(super) broken_redirect: Option<u64>,
    /// Approximate memory of the keys.
    pub(super) bytes: usize,
}

impl KeyBatch {
    /// Collects sorted keys, each once.
    pub(super) fn new<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Arc<Self> {
        let mut last = None;
        let mut encoded = BytesMut::new();
        let keys: OwnedArgs = keys.filter(|key| last.replace(*key) != Some(key)).collect();
        write_request(&mut encoded, keys.as_args().iter());
        Arc::new(Self { keys, encoded })
    }
}

impl Invalidation<'_> {
    /// Returns the approximate memory of the keys.
    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Key(key) => KEY_OVERHEAD_BYTES + key.len(),
            Self::Broadcast(batch) => {
                KEY_OVERHEAD_BYTES + batch.keys.memory_bytes() + batch.encoded.len()
            }
            Self::All => 0,
        }
    }
}

impl PendingInvalidations {
    /// Adds an invalidation. If the keys would take more than `bytes_max`, they are freed, and all keys are invalidated instead.
    pub(super) fn add(&mut self, invalidation: Invalidation<'_>, bytes_max: usize) {
        // That of all keys is sent last, so it covers later changes too.
        if self.has_all {
            return;
        }
        self.bytes += invalidation.bytes();
        match invalidation {
            _ if self.bytes > bytes_max => {
                *self = Self {
                    has_all: true,
                    broken_redirect: self.broken_redirect,
                    ..Self::default()
                };
            }
            Invalidation::Key(key) => self.keys.push(key.into()),
            Invalidation::Broadcast(batch) => self.batches.push(Arc::clone(batch)),
            Invalidation::All => self.has_all = true,
        }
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
        for batch in &self.batches {
            begin(reply);
            reply.raw(&batch.encoded);
        }
        if self.has_all {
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
