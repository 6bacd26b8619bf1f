//! Messages for one subscriber that its connection has not taken yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use annulet_commands::Mode;
use annulet_resp::{Reply, Version};
use bytes::BytesMut;
use parking_lot::Mutex;

use crate::state::clients::Client;

/// Limit for the bytes of a mailbox, above which the subscriber is closed (`client-output-buffer-limit pubsub` of
/// Redis).
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Messages that a connection takes at a time, in bytes: the next ones follow when the client has read these.
const TAKEN_BYTES: usize = 256 * 1024;

/// A message as it is sent in RESP3, where its first byte is `>`, or `+` for a line of MONITOR. All subscribers share it.
#[derive(Clone, Debug)]
pub(super) struct PushMessage(Arc<Vec<u8>>);

impl PushMessage {
    /// Encodes a text without line breaks as a simple string.
    pub(super) fn line(text: &[u8]) -> Self {
        Self(Arc::new([b"+", text, b"\r\n"].concat()))
    }

    pub(super) fn new(words: &[&[u8]]) -> Self {
        let mut encoded = BytesMut::new();
        let mut reply = Reply::new(&mut encoded, Version::Resp3);
        reply.push(words.len());
        words.iter().for_each(|word| reply.bulk(word));
        Self(Arc::new(encoded.to_vec()))
    }
}

/// The messages for one subscriber, which any thread may add.
#[derive(Debug)]
pub(crate) struct Mailbox {
    pub(super) client: Arc<Client>,
    /// The port to which the client is connected.
    pub(super) mode: Mode,
    messages: Mutex<VecDeque<PushMessage>>,
    bytes: AtomicUsize,
    /// Whether the client gets no further messages.
    is_closed: AtomicBool,
}

impl Mailbox {
    /// Returns the empty mailbox of a client.
    pub(crate) fn new(client: Arc<Client>, mode: Mode) -> Self {
        let (messages, bytes, is_closed) = Default::default();
        Self { client, mode, messages, bytes, is_closed }
    }

    /// Takes the client out of the subscribers, while its subscriptions are ended.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    /// Closes the connection after the messages that are in the mailbox.
    pub(super) fn disconnect(&self) {
        self.client.close();
    }

    /// Returns whether the client gets messages. One that is closing gets none, so that it never sees a gap.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_closed.load(Relaxed) && !self.client.is_closing()
    }

    /// Adds a message and wakes the connection, or closes it if the mailbox is full.
    pub(super) fn put(&self, push: &PushMessage) {
        {
            let mut messages = self.messages.lock();
            let bytes = self.bytes() + memory_bytes(push);
            if bytes > BYTES_MAX {
                drop(messages);
                return self.client.close();
            }
            messages.push_back(push.clone());
            self.bytes.store(bytes, Relaxed);
        }
        self.client.wake();
    }

    /// Returns the number of bytes in the mailbox.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Moves the next messages to the output of the connection.
    pub(crate) fn take(&self, reply: &mut Reply<'_>) {
        self.take_up_to(TAKEN_BYTES, reply);
    }

    /// Moves all messages to the output of the connection.
    pub(crate) fn take_all(&self, reply: &mut Reply<'_>) {
        self.take_up_to(usize::MAX, reply);
    }

    fn take_up_to(&self, bytes: usize, reply: &mut Reply<'_>) {
        let mut messages = self.messages.lock();
        let mut taken = 0;
        while taken < bytes
            && let Some(push) = messages.pop_front()
        {
            taken += memory_bytes(&push);
            let is_array = reply.version() == Version::Resp2 && push.0[0] == b'>';
            reply.raw(if is_array { b"*" } else { &push.0[..1] });
            reply.shared_raw(&push.0, 1..push.0.len());
        }
        self.bytes.fetch_sub(taken, Relaxed);
    }
}

/// Returns the bytes for which a message counts.
fn memory_bytes(push: &PushMessage) -> usize {
    size_of::<PushMessage>() + push.0.len()
}
