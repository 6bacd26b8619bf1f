//! The lines of MONITOR. The node of a client publishes them, on a channel that pub/sub cannot name (docs/internals/client-features.md).

use annulet_net::clock;
use annulet_store::Db;

use super::broker::PubSubBroker;
use super::broker::{DeliveryScope, Publication};
use crate::state::clients::Clients;
use crate::state::stats::monitored_calls::MonitoredCall;

/// The channel to which every monitor subscribes.
pub(crate) const CHANNEL: &[u8] = b"monitor";

/// Sends a line to the monitors, as a command of the client at the address `remote`.
pub(crate) fn publish(broker: &PubSubBroker, call: &MonitoredCall, db: Db, remote: &str) {
    let now = clock::unix_micros();
    let client = if call.is_in_script { "lua" } else { remote };
    let head = format!("{}.{:06} [{} {client}] ", now / 1_000_000, now % 1_000_000, db.number());
    let text = [head.as_bytes(), &call.text].concat();
    broker.publish(Publication {
        audience: DeliveryScope::Monitor,
        channel: CHANNEL.to_vec(),
        text,
    });
}

/// Sends commands of the client with this id to the monitors, unless it is gone.
pub(crate) fn publish_all<'a>(
    broker: &PubSubBroker,
    clients: &Clients,
    client_id: u64,
    calls: impl IntoIterator<Item = &'a MonitoredCall>,
) {
    // A copy, so that the registry of clients is not locked together with the broker.
    if let Some(session) = clients.get(client_id).map(|client| client.session().clone()) {
        calls.into_iter().for_each(|call| publish(broker, call, session.db, &session.remote));
    }
}
