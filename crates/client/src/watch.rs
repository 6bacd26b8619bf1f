//! The topology as a stream of changes.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt, stream};
use tokio::sync::watch;

use crate::topology::{Change, Topology};

/// A [`Stream`] of every change of the topology; made by [`Client::watch`](crate::Client::watch). It ends when the last handle of
/// the client is dropped.
///
/// A change is the difference between the topology that this reader saw last and the present one. So there are no gaps:
/// a slow reader gets fewer, larger changes, and memory does not grow. While the NameNode is down only the modes of
/// databases are updated; afterwards all other changes are reported as one.
pub struct Watch {
    topologies: Pin<Box<dyn Stream<Item = Arc<Topology>> + Send + Sync>>,
    seen: Arc<Topology>,
}

impl Watch {
    pub(crate) fn new(mut receiver: watch::Receiver<Arc<Topology>>) -> Self {
        let seen = receiver.borrow_and_update().clone();
        let topologies = stream::unfold(receiver, |mut receiver| async {
            receiver.changed().await.ok()?;
            let topology = receiver.borrow_and_update().clone();
            Some((topology, receiver))
        });
        Self { topologies: Box::pin(topologies.fuse()), seen }
    }

    /// Returns the topology that this reader saw last; at first the one at the beginning of the watch.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.seen
    }

    /// Waits for the next item of the stream, for programs that do not import `StreamExt`. Cancel safe.
    pub async fn recv(&mut self) -> Option<Change> {
        self.next().await
    }
}

impl Stream for Watch {
    type Item = Change;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Change>> {
        Poll::Ready(ready!(self.topologies.poll_next_unpin(cx)).map(|topology| {
            let before = std::mem::replace(&mut self.seen, topology.clone());
            Change::between(&before, topology)
        }))
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch(version {})", self.seen.version())
    }
}
