//! A control link: the connection of one DataNode after it has registered.

use std::io::ErrorKind;
use std::ops::Range;
use std::time::Duration;

use annulet_cluster::coordinator::{Event, LinkId};
use annulet_cluster::message::{Registration, ToNameNode, ToNode};
use annulet_net::{FrameError, FrameReader, FrameWriter, Stream};
use annulet_ring::NodeId;
use bytes::Bytes;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};

use crate::event_loop::{self, LoopInput};
use crate::leader::LeaderHandle;

/// Capacity of a node's queue of messages. When it is full the link is closed; the node connects again and gets the
/// whole configuration instead.
const LINK_MESSAGES_MAX: usize = 256;
/// A link that takes no message for this long is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeats that the link answers by itself, counted since the event loop's last message: from 1 s to 30 s by
/// default. So a node does not take a NameNode that waits for a slow disk for one that is down.
const KEEPALIVE_HEARTBEATS: Range<u64> = 5..150;

/// Serves the link until it ends.
pub(crate) async fn run(
    leader: &LeaderHandle,
    link: LinkId,
    mut reader: FrameReader<ReadHalf<Stream>>,
    writer: FrameWriter<WriteHalf<Stream>>,
    registration: Registration,
) {
    let inbox = &leader.inbox;
    let node = registration.node.clone();
    leader.contacts.record(&node.id);
    let (outgoing, messages) = mpsc::channel(LINK_MESSAGES_MAX);
    if inbox.send(LoopInput::Open { link, registration, outgoing }).await.is_err() {
        return;
    }
    let heartbeats = Notify::new();
    let ended = tokio::select! {
        // A write to a link that the node has closed fails too, so the reader says first how the link has ended.
        biased;
        ended = read(leader, &node.id, &mut reader, link, &heartbeats) => ended,
        () = write(writer, messages, &heartbeats) => LinkEnd::Broken("nothing more can be sent".to_owned()),
    };
    // These fail only when the event loop has stopped.
    if let LinkEnd::Broken(reason) = ended {
        tracing::debug!(%node, %reason, "a control link broke");
        let _ = inbox.send(LoopInput::Event(Event::LinkReset { link })).await;
    }
    let _ = inbox.send(LoopInput::Event(Event::LinkLost { link })).await;
}

/// Sends the messages for the node until there are no more.
async fn write(
    mut writer: FrameWriter<WriteHalf<Stream>>,
    mut messages: mpsc::Receiver<Bytes>,
    heartbeats: &Notify,
) {
    let mut unanswered = 0;
    loop {
        let frame = tokio::select! {
            biased;
            frame = messages.recv() => {
                let Some(frame) = frame else { break };
                unanswered = 0;
                frame
            }
            () = heartbeats.notified() => {
                unanswered += 1;
                if !KEEPALIVE_HEARTBEATS.contains(&unanswered) {
                    continue;
                }
                // No heartbeat has this number.
                event_loop::frame(&ToNode::Grant { sequence: 0, problem: None, suspects: Vec::new(), unavailable: Vec::new(), database_to_shard: None, fenced: Vec::new() })
            }
        };
        writer.buffer_mut().extend_from_slice(&frame);
        while let Ok(frame) = messages.try_recv() {
            writer.buffer_mut().extend_from_slice(&frame);
        }
        if !matches!(tokio::time::timeout(WRITE_TIMEOUT, writer.flush()).await, Ok(Ok(()))) {
            return;
        }
    }
    // The connection ends; an error changes nothing.
    let _ = tokio::time::timeout(WRITE_TIMEOUT, writer.shutdown()).await;
}

/// How a control link has ended.
enum LinkEnd {
    /// The node's machine has closed it in order.
    Closed,
    /// It has ended in another way, for this reason.
    Broken(String),
}

/// Passes the node's messages to the event loop. Returns how the link has ended.
async fn read(
    leader: &LeaderHandle,
    id: &NodeId,
    reader: &mut FrameReader<ReadHalf<Stream>>,
    link: LinkId,
    heartbeats: &Notify,
) -> LinkEnd {
    loop {
        let message = match reader.next().await {
            Ok(Some(frame)) => ToNameNode::decode(frame.name(), frame.get(1).unwrap_or_default()),
            Ok(None) => return LinkEnd::Closed,
            // A process that is killed does not end its TLS session.
            Err(FrameError::Io(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                return LinkEnd::Closed;
            }
            Err(error) => return LinkEnd::Broken(error.to_string()),
        };
        let message = match message {
            Ok(message) => message,
            Err(error) => {
                tracing::warn!(%error, "malformed control message; closing the link");
                return LinkEnd::Broken(error.to_string());
            }
        };
        if let ToNameNode::Heartbeat { .. } = message {
            heartbeats.notify_one();
            leader.contacts.record(id);
        }
        if leader.inbox.send(LoopInput::Event(Event::Message { link, message })).await.is_err() {
            return LinkEnd::Broken("the NameNode is shutting down".to_owned());
        }
    }
}
