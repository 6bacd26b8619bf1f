//! Dedicated connections, each used by one transaction, blocking command or subscriber at a time.
//!
//! They go to a port that forwards their commands, so they need not follow slot migrations.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use annulet_net::random;
use tokio::sync::Semaphore;

use crate::command::NO_CLIENT_PORT;
use crate::retry::{RetryBudget, is_transient};
use crate::router::Port;
use crate::{CallError, Client, Command, Connection, Error, Member, Slot, Value, node};

/// The most idle connections to all nodes, and the most concurrent transactions without WATCH.
const POOL_SIZE: usize = 64;

/// The idle dedicated connections of a client.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    /// The most recently used connection is the first.
    idle: Mutex<VecDeque<DedicatedConnection>>,
    /// Permits for transactions. Calls that may keep a connection indefinitely take none, so they hold up no other.
    pub(crate) transactions: Semaphore,
}

impl ConnectionPool {
    pub(crate) fn new() -> Self {
        Self { idle: Mutex::default(), transactions: Semaphore::new(POOL_SIZE) }
    }

    /// Keeps a connection for reuse. It must have no outstanding reply, open transaction or watched key.
    pub(crate) fn release(&self, mut dedicated: DedicatedConnection) {
        dedicated.connection.free_buffers();
        let mut idle = self.idle();
        idle.push_front(dedicated);
        idle.truncate(POOL_SIZE);
    }

    fn take(&self, address: &str) -> Option<DedicatedConnection> {
        let mut idle = self.idle();
        let index = idle.iter().position(|it| it.address == address)?;
        idle.remove(index)
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<DedicatedConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection with one user. Dropping it closes it, so a cancelled call leaves no state for the next one.
#[derive(Debug)]
pub(crate) struct DedicatedConnection {
    pub(crate) address: String,
    pub(crate) connection: Connection,
}

impl DedicatedConnection {
    /// Sends a command and returns its reply; see [`Self::receive`].
    pub(crate) async fn call(&mut self, command: Command) -> Result<Value, Error> {
        self.connection.enqueue(command);
        self.receive().await
    }

    /// Returns the next reply or push. An error reply is a [`Value::Error`]. Cancel safe.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] and [`Error::BadReply`], after which the connection must be dropped.
    pub(crate) async fn receive(&mut self) -> Result<Value, Error> {
        self.connection.receive().await.map_err(|error| match error {
            CallError::Reply(error) => Error::BadReply { node: self.address.clone(), error },
            _ => Error::Indeterminate { node: self.address.clone(), reason: error.to_string() },
        })
    }
}

impl Client {
    /// Returns a dedicated connection, preferably to the owner of `slot`, and its reply to `first`, which may be an error.
    /// That command must change no data: it is repeated until a node answers, which proves that the connection works.
    ///
    /// # Errors
    /// [`Error::TimedOut`] with `sent: false`; [`Error::Refused`] when no port is known.
    pub(crate) async fn checkout(
        &self,
        port: Port,
        slot: Option<Slot>,
        first: Command,
        budget: &mut RetryBudget,
    ) -> Result<(DedicatedConnection, Value), Error> {
        let mut failed = Vec::new();
        loop {
            let ports = self.forwarding_ports(port, slot);
            if ports.iter().all(|port| failed.contains(port)) {
                failed.clear();
            }
            let address = ports.into_iter().find(|port| !failed.contains(port));
            let address = address.ok_or_else(|| first.refused(NO_CLIENT_PORT))?;
            let attempt = self.checkout_at(&address, first.clone());
            let failure = match budget.prepare(&address, attempt).await? {
                Ok((_, Value::Error(error))) if is_transient(&error.clone().into()) => {
                    error.to_string()
                }
                Ok(answered) => return Ok(answered),
                Err(error) => {
                    self.shared.pool.idle().retain(|it| it.address != address);
                    format!("{address}: {error}")
                }
            };
            failed.push(address);
            budget.back_off(failure).await?;
        }
    }

    /// Returns an idle or new connection to `address`, and its reply to `first`.
    ///
    /// # Errors
    /// When the connection fails, or there is no reply within the connect timeout.
    pub(crate) async fn checkout_at(
        &self,
        address: &str,
        first: Command,
    ) -> Result<(DedicatedConnection, Value), CallError> {
        let options = &self.shared.options;
        let mut connection = match self.shared.pool.take(address) {
            Some(idle) => idle.connection,
            None => Connection::over(node::open(address, options).await?)
                .with_reply_limit(options.reply_bytes),
        };
        connection.enqueue(first);
        let reply = tokio::time::timeout(options.connect_timeout, connection.receive()).await;
        let reply = reply.map_err(|_| CallError::TimedOut(options.connect_timeout))??;
        Ok((DedicatedConnection { address: address.to_owned(), connection }, reply))
    }

    /// Returns the addresses for dedicated connections, first that of the owner of `slot`, or else a random one. Nodes that
    /// drain are left out, unless there are no others.
    pub(crate) fn forwarding_ports(&self, port: Port, slot: Option<Slot>) -> Vec<String> {
        let topology = self.topology();
        let mut members: Vec<&Member> = topology.members().iter().collect();
        members.retain(|member| !member.address(port).is_empty());
        if members.is_empty() {
            return self.shared.route(|router| router.client_ports().to_vec());
        }
        let stays = |member: &&Member| !member.is_leaving();
        if members.iter().any(stays) {
            members.retain(stays);
        }
        let owner = slot.and_then(|slot| topology.owner(slot));
        let first = members.iter().position(|member| Some(*member) == owner);
        let first = first.unwrap_or_else(|| random::u64() as usize % members.len());
        members.rotate_left(first);
        members.into_iter().map(|member| member.address(port).to_owned()).collect()
    }
}
