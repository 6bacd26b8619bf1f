//! What commands can read of the server: INFO, CONFIG GET, CLIENT LIST, CLUSTER.

use std::cell::Cell;
use std::sync::Arc;

use annulet_cluster::message::Addresses;
use annulet_cluster::settings::{ACL, SHARDED_DATABASES};
use annulet_commands::{
    AclFileAction, AclLog, ClientPause, ClientSnapshot, ClusterMember, ClusterTopology,
    LatencyEvent, LatencyHistogram, Mode, Outcome, SaveAction, ScriptCache, Server, SlowLogEntry,
    UnblockMode, Users,
};
use annulet_net::{clock, process, random};
use annulet_ring::{NodeRef, ShardedDatabases, Slot};
use annulet_store::{DATABASES, Db, DbKind, UnixMillis};

use super::metrics;
use super::metrics::MetricsSnapshot;
use crate::node::Node;
use crate::reconfiguration::settings;
use crate::reconfiguration::settings::ConfigChange;

/// The server as seen by a client on one of its ports.
pub(crate) struct ServerView<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) mode: Mode,
    /// The database that the client has selected.
    db: Db,
    /// The address the client connected to.
    pub(crate) local: &'a str,
    pub(crate) deferred_action: Cell<Option<DeferredAction>>,
}

/// What the caller of a command has to do before it replies.
pub(crate) enum DeferredAction {
    /// Change settings of the whole cluster.
    ChangeSettings(ConfigChange),
    /// Read or write the ACL file.
    AclFile(AclFileAction),
    /// Discard the reply, and run the command again when the slot is not busy any more.
    AwaitSlot(Slot),
    /// The reply shows keys of this slot, and waits for its replicas.
    ConfirmRead(Slot),
    /// Ask the data directories of the nodes.
    Save(SaveAction),
    /// Begin a pause of the clients, or with `None` end it.
    Pause(Option<ClientPause>),
}

impl<'a> ServerView<'a> {
    pub(crate) fn new(node: &'a Arc<Node>, mode: Mode, db: Db, local: &'a str) -> Self {
        Self { node, mode, db, local, deferred_action: Cell::new(None) }
    }

    fn snapshot(&self) -> MetricsSnapshot {
        MetricsSnapshot::new(self.node, self.mode, port(self.local)).in_database(self.db)
    }
}

impl Server for ServerView<'_> {
    fn mode(&self) -> Mode {
        self.mode
    }

    fn sharded_databases(&self) -> ShardedDatabases {
        self.node.memory.commands.databases.sharded()
    }

    fn info(&self, is_wanted: &dyn Fn(&str, bool) -> bool) -> String {
        metrics::info(&self.snapshot(), is_wanted)
    }

    fn scripts(&self) -> &ScriptCache {
        &self.node.scripts.cache
    }

    fn clients(&self) -> Vec<ClientSnapshot> {
        let mut clients = self.node.clients.snapshots(clock::unix_micros());
        for client in clients.iter_mut().filter(|it| it.tracking.is_some()) {
            client.is_redirect_broken = self.is_redirect_broken(client.id);
        }
        clients
    }

    fn is_redirect_target(&self, id: u64) -> bool {
        self.node.clients.get(id).is_some() || self.node.pubsub.broker.is_remote_redirect_target(id)
    }

    fn is_redirect_broken(&self, id: u64) -> bool {
        self.node.pubsub.broker.is_redirect_broken(id)
    }

    fn users(&self) -> Arc<Users> {
        self.node.acl.users()
    }

    fn set_users(&self, users: Users) {
        self.deferred_action
            .set(Some(DeferredAction::ChangeSettings(ConfigChange::of_users(&users))));
    }

    fn access_acl_file(&self, action: AclFileAction) {
        self.deferred_action.set(Some(DeferredAction::AclFile(action)));
    }

    fn acl_log(&self) -> &AclLog {
        &self.node.acl.log
    }

    fn secure_random(&self) -> u128 {
        random::u128()
    }

    fn config(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<(&'static str, String)> {
        let text = |value: &str| value.to_owned();
        let port = port(self.local).to_string();
        let cluster = if self.mode == Mode::Cluster { "yes" } else { "no" };
        let mut settings = vec![
            ("appendonly", text(if self.is_persistent() { "yes" } else { "no" })),
            ("bind", self.local.rsplit_once(':').map_or_else(String::new, |(host, _)| text(host))),
            ("client-query-buffer-limit", text("1073741824")),
            ("cluster-enabled", text(cluster)),
            ("cluster-require-full-coverage", text("no")),
            ("databases", DATABASES.to_string()),
            ("dbfilename", String::new()),
            (
                "dir",
                self.node
                    .settings
                    .initial
                    .data_dir
                    .as_ref()
                    .map_or_else(|| text("/"), |it| it.display().to_string()),
            ),
            ("hz", text("10")),
            ("latency-tracking", text("yes")),
            ("port", port.clone()),
            ("proto-max-bulk-len", text("536870912")),
            ("replica-read-only", text("yes")),
            ("save", String::new()),
            (SHARDED_DATABASES, self.sharded_databases().to_string()),
            ("slave-read-only", text("yes")),
            ("tcp-keepalive", text("300")),
            ("tls-port", if self.node.network.tls.is_enabled() { port } else { text("0") }),
        ];
        settings.retain(|(name, _)| is_selected(name));
        settings.extend(settings::current_values(self.node, self.db.kind(), is_selected));
        settings
    }

    fn kill(&self, ids: &[u64]) {
        ids.iter().for_each(|id| self.node.clients.close(*id));
    }

    fn unblock(&self, id: u64, by: UnblockMode) -> bool {
        self.node.clients.unblock(id, by)
    }

    fn pause_clients(&self, pause: Option<ClientPause>) {
        self.deferred_action.set(Some(DeferredAction::Pause(pause)));
    }

    fn set_config(&self, settings: &[(&str, &[u8])]) -> Outcome {
        let change = ConfigChange::check(self.node, self.mode, self.db.kind(), settings)?;
        match self.mode {
            Mode::Cluster if !change.sets(ACL) => change.apply(self.node),
            Mode::Cluster | Mode::Standalone => {
                self.deferred_action.set(Some(DeferredAction::ChangeSettings(change)))
            }
        }
        Ok(())
    }

    fn is_config_mutable(&self, name: &str) -> bool {
        settings::is_mutable(name)
    }

    fn is_persistent(&self) -> bool {
        self.node.durability.persistence.is_some()
    }

    fn started_at_seconds(&self) -> u64 {
        self.node.lifecycle.started_at_millis / 1000
    }

    fn save(&self, action: SaveAction) {
        self.deferred_action.set(Some(DeferredAction::Save(action)));
    }

    fn shutdown(&self) {
        self.node.lifecycle.shutdown_requested.notify_one();
    }

    fn reset_stats(&self) {
        metrics::reset(&self.snapshot());
    }

    fn slow_commands(&self, count_max: usize) -> Vec<SlowLogEntry> {
        self.node.stats.slow_log.latest(count_max)
    }

    fn slow_log_len(&self) -> usize {
        self.node.stats.slow_log.len()
    }

    fn reset_slow_log(&self) {
        self.node.stats.slow_log.clear();
    }

    fn latency_events(&self) -> Vec<LatencyEvent> {
        self.node.stats.spikes.events()
    }

    fn reset_latency_events(&self, is_meant: &dyn Fn(&str) -> bool) -> usize {
        self.node.stats.spikes.forget(is_meant)
    }

    fn latency_histograms(&self, is_selected: &dyn Fn(&str) -> bool) -> Vec<LatencyHistogram> {
        metrics::latency_histograms(self.node, is_selected)
    }

    fn slot_len(&self, db: Db, slot: Slot) -> usize {
        self.deferred_action.set(Some(DeferredAction::ConfirmRead(slot)));
        let snapshot = self.node.slots.stats(slot);
        if snapshot.serves { snapshot.database(db).keys as usize } else { 0 }
    }

    fn served_keys(&self, slot: Slot) -> Option<u64> {
        // Unlike `slot_len`, this does not wait for the replicas or the log. CLUSTER SLOT-STATS reports statistics about many slots at
        // once, so a count may include writes that a failover can still undo.
        let stats = self.node.slots.stats(slot);
        stats.serves.then(|| DbKind::Sharded.databases().map(|db| stats.database(db).keys).sum())
    }

    fn release_free_memory(&self) {
        process::release_free_memory();
    }

    fn slot_keys(&self, db: Db, slot: Slot, keys_max: usize) -> Vec<Vec<u8>> {
        self.deferred_action.set(Some(DeferredAction::ConfirmRead(slot)));
        let mut keys = Vec::new();
        let mut next = Some(0);
        let now = UnixMillis(clock::unix_millis());
        // Unlocked after each step, so that other commands can use the slot.
        while let Some(position) = next.filter(|_| keys.len() < keys_max) {
            let Some(mut guard) = self.node.slots.lock(slot) else {
                self.deferred_action.set(Some(DeferredAction::AwaitSlot(slot)));
                break;
            };
            if !guard.companion().serves() {
                return Vec::new();
            }
            let step = guard.entries().scan(now, db, position, |key, _| keys.push(key.to_vec()));
            next = step.next;
        }
        keys.truncate(keys_max);
        keys
    }

    fn topology(&self) -> ClusterTopology {
        let view = self.node.topology.view();
        let me = self.node.topology.me();
        let summary = self.node.topology.summary(&view);
        let members = view.members().iter().map(|member| {
            let owner = summary.owner(&member.node);
            let (slots, epoch) =
                owner.map(|it| (it.slots.clone(), it.epoch_max.0)).unwrap_or_default();
            let (host, port_of_clients) = cluster_host_and_port(&member.addresses);
            ClusterMember {
                node_id: cluster_node_id(&member.node),
                host: host.to_owned(),
                port: port_of_clients,
                peer_port: port(&member.addresses.peer),
                slots,
                epoch,
                myself: member.node == me,
            }
        });
        ClusterTopology { members: members.collect(), epoch: summary.epoch_max.0 }
    }
}

/// Returns the 40 hexadecimal digits that identify a node to cluster clients: its incarnation, filled up by a digest of
/// its id.
fn cluster_node_id(node: &NodeRef) -> String {
    let folded = node
        .id
        .as_str()
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{}{folded:08x}", node.inc)
}

fn port(address: &str) -> u16 {
    host_and_port(address).1
}

/// Returns where cluster clients reach a member. A cluster port that is off is port 0: clients then fail with an error,
/// instead of leaving out the member's keys.
pub(crate) fn cluster_host_and_port(addresses: &Addresses) -> (&str, u16) {
    match addresses.cluster.is_empty() {
        true => (host_and_port(&addresses.client).0, 0),
        false => host_and_port(&addresses.cluster),
    }
}

/// Splits an address into host and port for cluster clients: an IPv6 host has no brackets there.
pub(crate) fn host_and_port(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    (bare.unwrap_or(host), port.parse().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_clients_are_told_an_ipv6_host_without_brackets() {
        assert_eq!(host_and_port("[fd00::7]:7101"), ("fd00::7", 7101));
        assert_eq!(host_and_port("cache-a.example:7101"), ("cache-a.example", 7101));
    }
}
