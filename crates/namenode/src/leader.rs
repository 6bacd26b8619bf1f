//! The part of a NameNode that decides: the event loop and the published state. It runs for as long as the process, or with a
//! shared store for as long as the process leads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::coordinator::{Coordinator, Decision, DurableState, Event, Options};
use annulet_net::tls::TlsContext;
use annulet_net::{clock, random, task};
use annulet_ring::Generation;
use tokio::sync::{mpsc, oneshot, watch};

use crate::event_loop::{EffectDispatcher, EventLoop, INBOX_INPUTS_MAX, LoopInput};
use crate::isolation::NodeContacts;
use crate::publisher::TopologyPublisher;
use crate::{MetaStore, StartError, StoreError};

/// How often the event loop gets a tick.
const TICK: Duration = Duration::from_millis(50);

/// What sessions need of the leader.
#[derive(Debug, Clone)]
pub(crate) struct LeaderHandle {
    pub(crate) inbox: mpsc::Sender<LoopInput>,
    pub(crate) publisher: Arc<TopologyPublisher>,
    pub(crate) contacts: Arc<NodeContacts>,
}

/// A running event loop. It stops when this is dropped, and discards decisions that are not durable.
#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) handle: LeaderHandle,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<Result<(), StoreError>>,
}

impl Leader {
    /// Loads the store, makes a new generation durable there, and starts the event loop on a thread of its own, since it waits
    /// for the store.
    pub(crate) async fn start(
        options: Options,
        mut store: Box<dyn MetaStore>,
        tls: TlsContext,
    ) -> Result<Self, StartError> {
        let (stop, stopped) = watch::channel(false);
        let (inbox, inputs) = mpsc::channel(INBOX_INPUTS_MAX);
        let dispatcher = EffectDispatcher::new(inbox.clone(), stopped, tls);
        let event_loop = task::blocking(move || {
            let stored = next_generation(store.as_mut())?;
            let options = Options {
                store_deletion_step: store.deletion_step(),
                limits_settings_rate: store.write_interval_ms() > 0,
                ..options
            };
            let mut coordinator =
                Coordinator::new(stored, options, random::u64(), clock::boot_millis());
            if store.was_emptied() {
                coordinator.await_running_nodes(clock::boot_millis());
            }
            let publisher = Arc::new(TopologyPublisher::new(
                coordinator.cluster_id().to_owned(),
                &coordinator.full_config(),
            ));
            Ok::<_, StoreError>(EventLoop {
                coordinator,
                store,
                replication_counted_at: None,
                publisher,
                dispatcher,
            })
        })
        .await
        .map_err(io::Error::other)??;
        let handle = LeaderHandle {
            inbox,
            publisher: Arc::clone(&event_loop.publisher),
            contacts: Arc::default(),
        };
        let (end, ended) = oneshot::channel();
        task::thread("naming", move || async move {
            // Fails only when the leader is dropped.
            let _ = end.send(event_loop.run(inputs).await);
        })?;
        Ok(Self { handle, stop, ended })
    }

    /// Sends ticks to the event loop until that ends by itself. Cancel safe.
    pub(crate) async fn run(&mut self) -> Result<(), StoreError> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.tick(),
                result = &mut self.ended => return result.unwrap_or(Ok(())),
            }
        }
    }

    /// Stops the event loop, and waits until it has closed the store.
    pub(crate) async fn stop(mut self) -> Result<(), StoreError> {
        self.stop.send_replace(true);
        self.run().await
    }

    fn tick(&self) {
        // A busy event loop reads the time with each group; it does not need the tick.
        drop(self.handle.inbox.try_send(LoopInput::Event(Event::Tick)));
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        // Wakes the event loop, which checks after each group whether to stop.
        self.tick();
    }
}

/// Reads the store, or gives a new one its identity, and stores the generation of this start.
fn next_generation(store: &mut dyn MetaStore) -> Result<DurableState, StoreError> {
    let mut decisions = Vec::new();
    let mut stored = match store.load()? {
        Some(stored) => stored,
        None => {
            decisions.push(Decision::Identity {
                cluster_id: format!("{:032x}", random::u128()),
                hash_seed: random::u64(),
            });
            DurableState::default()
        }
    };
    decisions.push(Decision::Generation(Generation(stored.generation.0 + 1)));
    store.apply(&decisions)?;
    for decision in &decisions {
        stored.apply(decision)?;
    }
    Ok(stored)
}
