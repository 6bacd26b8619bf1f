//! One subscription to the topology: first the whole document, then every change, in order and without a gap.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::publisher::{EncodedChange, TopologyPublisher};

/// A subscription.
#[derive(Debug)]
pub(crate) struct TopologyWatcher {
    publisher: Arc<TopologyPublisher>,
    changes: broadcast::Receiver<Arc<EncodedChange>>,
    /// The version that was sent last.
    version: u64,
}

impl TopologyWatcher {
    /// Subscribes, and returns the whole document, which is sent first.
    pub(crate) fn new(publisher: Arc<TopologyPublisher>) -> (Self, Bytes) {
        let changes = publisher.subscribe();
        let (version, document) = publisher.document();
        (Self { publisher, changes, version }, document)
    }

    /// Waits for the next message: a change, or the whole document if the watcher was too slow for the changes. `None`
    /// when the NameNode stops. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        loop {
            match self.changes.recv().await {
                Ok(change) if change.to_version <= self.version => {}
                Ok(change) => return Some(self.message_for(&change)),
                Err(RecvError::Lagged(_)) => return Some(self.resync()),
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Returns the next message without waiting; `None` when the watcher is up to date.
    pub(crate) fn next_ready(&mut self) -> Option<Bytes> {
        loop {
            match self.changes.try_recv() {
                Ok(change) if change.to_version <= self.version => {}
                Ok(change) => return Some(self.message_for(&change)),
                Err(TryRecvError::Lagged(_)) => return Some(self.resync()),
                Err(TryRecvError::Empty | TryRecvError::Closed) => return None,
            }
        }
    }

    fn message_for(&mut self, change: &EncodedChange) -> Bytes {
        self.version = change.to_version;
        change.json.clone()
    }

    fn resync(&mut self) -> Bytes {
        let (watcher, document) = Self::new(Arc::clone(&self.publisher));
        *self = watcher;
        document
    }
}

#[cfg(test)]
mod delta_tests;

#[cfg(test)]
mod tests {
    use annulet_cluster::message::{Config, MemberUpdate};
    use annulet_cluster::settings::{SHARDED_DATABASES, Settings};
    use annulet_ring::Generation;

    use super::*;
    use crate::publisher::WATCHER_CHANGES_MAX;

    fn change(from: u64) -> Config {
        let from_version = Some(from);
        let version = from + 1;
        Config {
            generation: Generation(1),
            instance: 1,
            timelines: Default::default(),
            from_version,
            version,
            slots: Vec::new(),
            members: MemberUpdate::UNCHANGED,
            settings: Settings::default(),
            replication: Default::default(),
        }
    }

    fn start() -> Arc<TopologyPublisher> {
        let whole = Config { from_version: None, version: 0, ..change(0) };
        Arc::new(TopologyPublisher::new("c".to_owned(), &whole))
    }

    fn number(json: &[u8], key: &str) -> Option<u64> {
        serde_json::from_slice::<serde_json::Value>(json).unwrap()[key].as_u64()
    }

    #[test]
    fn a_watcher_gets_the_document_and_then_every_change_once() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let publisher = start();
            publisher.publish(&change(0), 5);
            let (mut watcher, document) = TopologyWatcher::new(Arc::clone(&publisher));
            assert_eq!(number(&document, "version"), Some(1));
            for version in 1..10 {
                publisher.publish(&change(version), 5);
                let told = watcher.next().await.unwrap();
                assert_eq!(number(&told, "from_version"), Some(version));
                assert_eq!(number(&told, "to_version"), Some(version + 1));
                assert_eq!(number(&told, "committed_us"), Some(5));
            }
        });
    }

    #[test]
    fn a_change_of_the_sharded_databases_is_sent_as_the_whole_document() {
        let modes = |json: Bytes| {
            serde_json::from_slice::<serde_json::Value>(&json).unwrap()["sharded_databases"].take()
        };
        let publisher = start();
        let (mut watcher, document) = TopologyWatcher::new(Arc::clone(&publisher));
        assert_eq!(modes(document), "0");
        let mut switch = change(0);
        switch.settings.set([(SHARDED_DATABASES.to_owned(), "0,2".to_owned())].into(), 1).unwrap();
        publisher.publish(&switch, 5);
        assert_eq!(modes(watcher.next_ready().unwrap()), "0,2");
    }

    #[test]
    fn a_change_that_the_document_holds_already_is_not_told_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let publisher = start();
            let changes = publisher.subscribe();
            publisher.publish(&change(0), 5);
            let (version, _) = publisher.document();
            let mut watcher =
                TopologyWatcher { publisher: Arc::clone(&publisher), changes, version };
            publisher.publish(&change(1), 5);
            let told = watcher.next().await.unwrap();
            assert_eq!(number(&told, "from_version"), Some(1));
        });
    }

    #[test]
    fn a_watcher_that_is_too_slow_gets_the_whole_document_instead_of_the_backlog() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let publisher = start();
            let (mut watcher, _) = TopologyWatcher::new(Arc::clone(&publisher));
            let last = 3 * WATCHER_CHANGES_MAX as u64;
            for version in 0..last {
                publisher.publish(&change(version), 5);
            }
            let told = watcher.next().await.unwrap();
            assert_eq!(number(&told, "version"), Some(last), "one whole document");
            publisher.publish(&change(last), 5);
            let told = watcher.next().await.unwrap();
            assert_eq!(number(&told, "from_version"), Some(last), "and then changes again");
        });
    }

    #[test]
    fn what_has_been_published_meanwhile_is_told_at_once_and_in_order() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let publisher = start();
            let (mut watcher, _) = TopologyWatcher::new(Arc::clone(&publisher));
            assert_eq!(watcher.next_ready(), None);
            (0..3).for_each(|version| publisher.publish(&change(version), 5));
            let first = watcher.next().await.unwrap();
            assert_eq!(number(&first, "to_version"), Some(1));
            let rest: Vec<_> = std::iter::from_fn(|| watcher.next_ready()).collect();
            let told: Vec<_> = rest.iter().map(|json| number(json, "to_version")).collect();
            assert_eq!(told, [Some(2), Some(3)]);
        });
    }
}
