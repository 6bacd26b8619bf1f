//! Ends the blocking command of a connection from outside: by CLIENT UNBLOCK, or because the connection closes.

use std::sync::atomic::Ordering;

use annulet_commands::UnblockMode;
use annulet_resp::Error;

use super::{Client, Clients};
use crate::util::notify::{CancelGuard, Cancellation};

/// Whether a client is in a blocking command.
#[derive(Debug, Default)]
pub(super) enum BlockState {
    /// No blocking command is in progress.
    #[default]
    Idle,
    /// The command waits until the guard is dropped.
    Waiting { _guard: CancelGuard, kind: BlockKind },
    /// The command was cancelled, and the owner of its slot has not confirmed that yet. `None`: the connection closes.
    Cancelled(Option<UnblockMode>),
}

/// What a blocked client waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BlockKind {
    /// An element, as BLPOP does.
    Element,
    /// The end of a pause. CLIENT UNBLOCK does not end this wait.
    Pause,
    /// Copies of its writes, as WAIT does. This wait takes nothing, so it goes on if the client closes its sending side.
    Copies,
}

/// A client's blocking command, which can be cancelled until this is dropped.
pub(crate) struct BlockingCommand<'a> {
    clients: &'a Clients,
    client: &'a Client,
    pub(crate) cancellation: Cancellation,
}

impl Client {
    /// Returns whether the client waits in a blocking command.
    pub(super) fn is_blocked(&self) -> bool {
        matches!(*self.unblock.lock(), BlockState::Waiting { .. })
    }

    /// Cancels the blocking command of the client; with `None` it gets no reply. Returns false if the client does not
    /// wait.
    pub(crate) fn unblock(&self, by: Option<UnblockMode>) -> bool {
        let mut state = self.unblock.lock();
        let is_waiting = match *state {
            BlockState::Waiting { kind: BlockKind::Element, .. } => true,
            BlockState::Waiting { kind: BlockKind::Pause, .. } => by.is_none(),
            BlockState::Waiting { kind: BlockKind::Copies, .. } => by.is_some(),
            BlockState::Idle | BlockState::Cancelled(_) => false,
        };
        if is_waiting {
            *state = BlockState::Cancelled(by);
        }
        is_waiting
    }
}

impl BlockingCommand<'_> {
    /// Returns whether CLIENT UNBLOCK has cancelled the command, which then has to reply as after its timeout.
    ///
    /// # Errors
    /// Fails if CLIENT UNBLOCK has asked for an error.
    pub(crate) fn end_if_unblocked(&self) -> Result<bool, Error> {
        let BlockState::Cancelled(Some(by)) = *self.client.unblock.lock() else { return Ok(false) };
        // The lock in `drop` publishes this count to a caller that has waited for the confirmation.
        self.client.unblocked_commands.fetch_add(1, Ordering::Relaxed);
        match by {
            UnblockMode::AsTimeout => Ok(true),
            UnblockMode::WithError => Err(Error::Unblocked),
        }
    }
}

impl Drop for BlockingCommand<'_> {
    fn drop(&mut self) {
        *self.client.unblock.lock() = BlockState::Idle;
        self.clients.blocked.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Clients {
    /// Registers the blocking command of a client.
    pub(crate) fn begin_blocking<'a>(&'a self, client: &'a Client) -> BlockingCommand<'a> {
        // This store and load pair with those in `close_consumers`, so at least one side closes the connection.
        client.has_blocked.store(true, Ordering::SeqCst);
        if self.closes_consumers.load(Ordering::SeqCst) {
            client.close_lingering();
        }
        self.begin_wait(client, BlockKind::Element)
    }

    /// [Stops](Client::stop) the connections that have ever sent a blocking command, and closes those that send one later.
    /// Returns whether there were any.
    pub(crate) fn close_consumers(&self) -> bool {
        self.closes_consumers.store(true, Ordering::SeqCst);
        let open = self.open.lock();
        let mut has_closed = false;
        for client in open.clients.values().filter(|it| it.has_blocked.load(Ordering::SeqCst)) {
            client.stop();
            has_closed = true;
        }
        has_closed
    }

    /// Registers a client that waits. As in Redis, it counts as blocked whatever it waits for.
    pub(crate) fn begin_wait<'a>(
        &'a self,
        client: &'a Client,
        kind: BlockKind,
    ) -> BlockingCommand<'a> {
        let (_guard, cancellation) = Cancellation::new();
        *client.unblock.lock() = BlockState::Waiting { _guard, kind };
        self.blocked.fetch_add(1, Ordering::Relaxed);
        BlockingCommand { clients: self, client, cancellation }
    }

    /// Returns the number of clients in a blocking command.
    pub(crate) fn count_blocked(&self) -> usize {
        self.blocked.load(Ordering::Relaxed)
    }

    /// Returns how many commands of a connection CLIENT UNBLOCK has ended; `None` if there is no such connection.
    pub(crate) fn unblocked_commands(&self, id: u64) -> Option<u32> {
        Some(self.open.lock().clients.get(&id)?.unblocked_commands.load(Ordering::Relaxed))
    }

    /// Ends the blocking command of a connection. Returns false if there is no such connection or it does not wait.
    pub(crate) fn unblock(&self, id: u64, by: UnblockMode) -> bool {
        let client = self.open.lock().clients.get(&id).cloned();
        client.is_some_and(|client| client.unblock(Some(by)))
    }

    /// Returns whether no blocking command can take an element with the permissions from before `generation`. Other connections
    /// adopt it before their next request.
    pub(crate) fn has_applied_acl(&self, generation: u32) -> bool {
        let clients: Vec<_> = self.open.lock().clients.values().cloned().collect();
        clients.iter().all(|client| {
            let is_current = client.acl_generation.load(Ordering::Acquire) >= generation;
            match *client.unblock.lock() {
                BlockState::Idle | BlockState::Waiting { kind: BlockKind::Copies, .. } => true,
                BlockState::Waiting { .. } => is_current,
                BlockState::Cancelled(_) => false,
            }
        })
    }

    /// Waits until no blocking command that is cancelled by now can take an element any more, on any node.
    pub(crate) async fn cancellations_confirmed(&self) {
        let clients: Vec<_> = self.open.lock().clients.values().cloned().collect();
        for client in clients {
            while matches!(*client.unblock.lock(), BlockState::Cancelled(_)) {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        }
    }
}
