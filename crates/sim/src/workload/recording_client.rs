//! A connection that records every request and reply in the history.

use annulet_net::sim::Random;

use crate::history::Outcome;
use crate::raw_client::{RawClient, RawReply};
use crate::world::{SimCluster, node_name};

/// A client's connection to a client port.
pub(super) struct RecordingClient<'a> {
    world: &'a SimCluster,
    wire: RawClient,
}

impl<'a> RecordingClient<'a> {
    /// Connects to one of the entry nodes.
    pub(super) async fn connect(
        world: &'a SimCluster,
        random: &mut Random,
    ) -> Result<Self, String> {
        Self::connect_to(world, &node_name(world.choose_entry_node(random))).await
    }

    /// Connects to the node on the host with this name.
    pub(super) async fn connect_to(world: &'a SimCluster, node: &str) -> Result<Self, String> {
        Ok(Self { world, wire: RawClient::connect(&format!("{node}:7001")).await? })
    }

    /// Opens another connection to the same node. Other clients come and go, so it may or may not get the same worker.
    pub(super) async fn connect_again(&self) -> Result<Self, String> {
        Self::connect_to(self.world, self.wire.host()).await
    }

    /// Sends one request; the first of `values`, if any, is the value that it writes. `None`: the connection is
    /// unusable.
    pub(super) async fn ask(
        &mut self,
        command: &'static str,
        key: &str,
        values: &[&str],
    ) -> Option<Outcome> {
        let word = values.first().copied().unwrap_or_default();
        let op = self.world.history.borrow_mut().invoke(command, key, word);
        let request: Vec<&str> = [command, key].iter().chain(values).copied().collect();
        let answer = self.wire.call(&request).await;
        self.world.note_answer(&self.wire, &answer);
        let works = answer.is_ok();
        let outcome = answer.map_or_else(Outcome::Unknown, RawReply::outcome);
        self.world.history.borrow_mut().end(op, outcome.clone());
        works.then_some(outcome)
    }
}
