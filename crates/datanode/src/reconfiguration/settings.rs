//! Applies settings to a running node: CONFIG GET, CONFIG SET, and the cluster settings that the NameNode distributes.
//! Names, defaults and parsers are in `config/table.rs`.
//!
//! A change on the client port holds for the whole cluster: this node checks it and sends it to the
//! NameNode, which stores it and distributes it to every node, also to those that start later. A change on a cluster port
//! holds for this node only, until it stops. The latest change wins, and the start of a node counts as a change of its
//! [explicit](Config::explicit) settings. The value `default` undoes a change.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::coordinator::RECOVERY_WAIT_MS;
use annulet_cluster::message::ToNameNode;
use annulet_cluster::policy::ClusterPolicy;
use annulet_cluster::settings::VERSION_CONFLICT;
use annulet_cluster::settings::{
    CLIENT_PAUSE, DEFAULT, FUNCTIONS, FUNCTIONS_BYTES_MAX, READ_LEASES, SENTINEL_CLIENTS, Settings,
    is_sensitive,
};
use annulet_commands::{EventClasses, FunctionLibraries, Mode, Users};
use annulet_net::settings::{Setting, SettingsTable};
use annulet_resp::Error;
use annulet_store::DbKind;
use tokio::time::timeout;

use crate::config::Config;
use crate::config::fsync_policy::FsyncPolicy;
use crate::memory::compression;
use crate::node::Node;
use crate::state::acl;

/// How long a change may wait for the link to the NameNode.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the NameNode may take to answer then: after a start it decides nothing for a while.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(RECOVERY_WAIT_MS + 1000);
/// What CONFIG GET shows for the Sentinel password, and for a password of which only the hash is known.
const REDACTED: &str = "(redacted)";

/// Returns the function that puts a setting into effect on a node that has joined a cluster; `None`: the setting cannot
/// change at run time. These functions run while `NodeSettings::current` is locked, and wait for no slot.
fn apply_hook(setting: &Setting<Config>) -> Option<fn(&Node, &Config)> {
    Some(match setting.name() {
        "acllog-max-len" => |node, new| node.acl.log.set_len_max(new.acllog_max_len),
        "busy-reply-threshold" => |node, new| {
            node.settings.busy_reply_threshold_ms.store(new.busy_reply_threshold, Relaxed)
        },
        // The snapshot writer reads the current settings.
        "compaction-min-size" => |_, _| {},
        "compression" => |node, new| node.memory.compression.state.set_enabled(new.compression),
        "fsync" => |node, new| {
            node.durability
                .log()
                .inspect(|log| log.set_policy(FsyncPolicy::parse(&new.fsync).unwrap_or_default()));
        },
        "latency-monitor-threshold" => {
            |node, new| node.stats.set_spike_millis(new.latency_monitor_threshold)
        }
        "maxclients" => {
            |node, new| node.clients.set_max(new.maxclients.min(node.clients.ceiling()))
        }
        "maxmemory" => |node, new| {
            node.memory.set_limit(new);
            if !node.lifecycle.is_loading() {
                node.memory.warn_of_little_room();
            }
        },
        "maxmemory-clients" => {
            |node, new| node.memory.update_budget(|it| it.maxmemory_clients = new.maxmemory_clients)
        }
        "maxmemory-policy" => {
            |node, new| node.memory.set_policy(DbKind::Sharded, &new.maxmemory_policy)
        }
        "maxmemory-samples" => |node, new| node.memory.set_samples(new.maxmemory_samples),
        // Each request for the metrics reads the current settings.
        "metrics-key-names" => |_, _| {},
        "migration-rate-limit" => {
            |node, new| node.migration.rate_limiter.set(new.migration_rate_limit)
        }
        "min-replicas-to-write" => |node, new| {
            node.durability
                .replication
                .min_replicas_to_write
                .store(new.min_replicas_to_write, Relaxed)
        },
        "near-cache-size" => {
            |node, new| node.network.near_cache.set_bytes_max(new.near_cache_size as usize)
        }
        "notify-keyspace-events" => |node, new| {
            let classes = EventClasses::parse(&new.notify_keyspace_events).unwrap_or_default();
            node.pubsub.key_events.set_classes(classes);
        },
        "ordered-pipelines" => {
            |node, new| node.settings.orders_pipelines.store(new.ordered_pipelines, Relaxed)
        }
        "protected-mode" => {
            |node, new| node.settings.is_protected.store(new.protected_mode, Relaxed)
        }
        "slowlog-log-slower-than" => {
            |node, new| node.stats.set_slow_log_micros(new.slowlog_log_slower_than.cast_unsigned())
        }
        "slowlog-max-len" => {
            |node, new| node.stats.slow_log.len_max.store(new.slowlog_max_len, Relaxed)
        }
        "stream-node-max-entries" => |node, new| {
            node.memory.commands.stream_node_max_entries.store(new.stream_node_max_entries, Relaxed)
        },
        "tracking-table-max-keys" => {
            |node, new| node.settings.tracked_keys_max.store(new.tracking_table_max_keys, Relaxed)
        }
        "timeout" => |node, new| {
            node.settings.idle_timeout_s.store(new.timeout, Relaxed);
            node.clients.wake_all();
        },
        "unsharded-maxmemory-policy" => {
            |node, new| node.memory.set_policy(DbKind::Unsharded, &new.unsharded_maxmemory_policy)
        }
        // Only CONFIG GET reads the encoding thresholds.
        "hash-max-listpack-entries"
        | "hash-max-listpack-value"
        | "list-max-listpack-size"
        | "list-compress-depth"
        | "set-max-intset-entries"
        | "set-max-listpack-entries"
        | "set-max-listpack-value"
        | "zset-max-listpack-entries"
        | "zset-max-listpack-value" => |_, _| {},
        _ => return None,
    })
}

/// Returns whether CONFIG SET can change the setting with this name or alias.
pub fn is_mutable(name: &str) -> bool {
    ClusterPolicy::SETTINGS.contains(&name)
        || name == "requirepass"
        || Config::setting(name).and_then(apply_hook).is_some()
}

/// Returns whether the setting with this name affects which keys are evicted, or when.
pub(crate) fn controls_eviction(name: &str) -> bool {
    matches!(name, "maxmemory" | "maxmemory-policy" | "unsharded-maxmemory-policy" | "compression")
}

/// Puts the node's own settings for eviction into effect, except where the cluster's `stored` settings would override them. For the time
/// in which the node loads its data directory, and has no configuration from the NameNode. CONFIG GET does not show the overrides.
pub(crate) fn assume_eviction_settings(node: &Node, stored: &Settings) {
    let current = node.settings.current.lock();
    let mut overrides = stored.overrides();
    overrides.retain(|name, _| !node.settings.initial.explicit.contains(name.as_str()));
    let config = with_eviction_settings(node, &current, &overrides);
    let settings = Config::settings().iter().filter(|setting| controls_eviction(setting.name()));
    settings.filter_map(apply_hook).for_each(|apply| apply(node, &config));
}

/// Checks whether this node has the memory for new values of settings, which are given by their names.
///
/// # Errors
/// When compressed values would have to be decompressed, and would not fit.
pub(crate) fn check_memory(node: &Node, values: &BTreeMap<String, String>) -> Result<(), Error> {
    let new = with_eviction_settings(node, &node.settings.current.lock(), values);
    compression::check_settings(&node.memory, &new).map_err(|reason| Error::ConfigSet {
        name: values.keys().rfind(|name| controls_eviction(name)).cloned().unwrap_or_default(),
        reason: reason.to_string(),
    })
}

/// Returns `config` with those `values` that are valid and control eviction.
fn with_eviction_settings(
    node: &Node,
    config: &Config,
    values: &BTreeMap<String, String>,
) -> Config {
    values.iter().filter(|(name, _)| controls_eviction(name)).fold(
        config.clone(),
        |config, (name, text)| {
            let mut new = config.clone();
            if parse_into(&mut new, node, name, text).is_ok() { new } else { config }
        },
    )
}

/// Puts the node's own settings into effect when it has joined a cluster. `maxmemory` follows when the node knows the
/// other members, on which "auto" depends.
pub(crate) fn apply_initial(node: &Node) {
    let config = node.settings.current.lock();
    let settings = Config::settings().iter().filter(|setting| setting.name() != "maxmemory");
    settings.filter_map(apply_hook).for_each(|apply| apply(node, &config));
}

/// Returns each selected name and alias with the value in effect, as CONFIG GET shows it in a database of this kind.
pub(crate) fn current_values(
    node: &Node,
    kind: DbKind,
    is_selected: &dyn Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let user = node.acl.users().default_user().clone();
    let configured =
        node.settings.initial.requirepass.clone().filter(|it| user.accepts(it.reveal().as_bytes()));
    let effective = Config {
        requirepass: (!user.is_passwordless())
            .then(|| configured.unwrap_or_else(|| REDACTED.to_owned().into())),
        sentinel_password: node
            .settings
            .initial
            .sentinel_password
            .as_ref()
            .map(|_| REDACTED.to_owned().into()),
        threads: node.workers.count(),
        maxclients: node.clients.max(),
        maxmemory: node.memory.configured_max().to_string(),
        maxmemory_clients: node.clients.buffer_bytes_max() as u64,
        maxmemory_policy: node.memory.policy(kind).name().to_owned(),
        ..node.settings.current.lock().clone()
    };
    let rows = |setting: &'static Setting<Config>| {
        let names = setting.names.iter().filter(|name| is_selected(name));
        names.map(|name| (name.as_str(), (setting.get)(&effective)))
    };
    let policy = node.topology.view().policy().values();
    Config::settings().iter().flat_map(rows).chain(policy.filter(|it| is_selected(it.0))).collect()
}

/// Returns the values in effect of those settings for which `annulet status` names the nodes that differ.
pub(crate) fn compared_values(node: &Node) -> BTreeMap<String, String> {
    let policy = |kind| node.memory.policy(kind).name().to_owned();
    let replicas = node.durability.replication.min_replicas_to_write.load(Relaxed);
    let fsync = node.durability.log().map(|log| ("fsync", log.policy().name().to_owned()));
    let values = [
        ("maxmemory-policy", policy(DbKind::Sharded)),
        ("unsharded-maxmemory-policy", policy(DbKind::Unsharded)),
        ("min-replicas-to-write", replicas.to_string()),
    ];
    values.into_iter().chain(fsync).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Logs a warning for each setting in which the node's start and an earlier CONFIG SET disagree, and says which value counts.
pub(crate) fn warn_of_overrides(node: &Node) {
    let current = node.settings.current.lock().clone();
    for (name, stored) in node.topology.view().settings().overrides() {
        let Some(setting) = Config::setting(&name) else { continue };
        let own = (setting.get)(&node.settings.initial);
        let effective = (setting.get)(&current);
        let mut commanded = current.clone();
        if effective != own {
            tracing::warn!(
                "{name} is {effective:?} because of an earlier CONFIG SET, instead of {own:?}; to undo that, run \"CONFIG SET {name} default\""
            );
        } else if (setting.set)(&mut commanded, &stored).is_ok() && (setting.get)(&commanded) != own
        {
            tracing::warn!(
                "{name} is {own:?} as in this node's own settings, although an earlier CONFIG SET chose {stored:?}"
            );
        }
    }
}

/// The checked values of one CONFIG SET, or new users or functions.
#[derive(Default)]
pub(crate) struct ConfigChange {
    /// By the names of their settings.
    pub(super) values: BTreeMap<String, String>,
    /// The version of the setting from which its new value was derived, if it is [versioned](annulet_cluster::settings::VERSIONED).
    pub(super) base_version: u64,
}

impl ConfigChange {
    /// Returns the change that replaces the users of the cluster.
    pub(crate) fn of_users(users: &Users) -> Self {
        Self { values: acl::to_settings(users), base_version: users.version }
    }

    /// Returns the change that replaces the function libraries of the cluster.
    pub(crate) fn of_functions(libraries: &FunctionLibraries) -> Self {
        const { assert!(FunctionLibraries::BYTES_MAX <= FUNCTIONS_BYTES_MAX) };
        Self {
            values: [(FUNCTIONS.to_owned(), libraries.encode())].into(),
            base_version: libraries.version,
        }
    }

    /// Returns the change that replaces the table of Sentinel clients, if that is still at `base_version`.
    pub(crate) fn of_sentinel_clients(text: String, base_version: u64) -> Self {
        Self { values: [(SENTINEL_CLIENTS.to_owned(), text)].into(), base_version }
    }

    /// Returns the change that stores the state of CLIENT PAUSE.
    pub(crate) fn of_pause(text: String) -> Self {
        Self { values: [(CLIENT_PAUSE.to_owned(), text)].into(), ..Self::default() }
    }

    /// Returns the change that announces that nodes may grant read leases from now on.
    pub(crate) fn of_read_leases() -> Self {
        Self { values: [(READ_LEASES.to_owned(), DEFAULT.to_owned())].into(), ..Self::default() }
    }

    /// Checks all new values that a client on a port of this mode has sent; changes nothing. `kind` is that of its database.
    ///
    /// # Errors
    /// [`Error::ConfigSet`] for the first value that is not valid.
    pub(crate) fn check(
        node: &Node,
        mode: Mode,
        kind: DbKind,
        values: &[(&str, &[u8])],
    ) -> Result<Self, Error> {
        let refused = |reason: &str| {
            Err(Error::ConfigSet { name: "requirepass".into(), reason: reason.into() })
        };
        let mut change = match values.iter().find(|(name, _)| *name == "requirepass") {
            None => Self::default(),
            Some(_) if mode == Mode::Cluster && values.len() > 1 => {
                return refused("it holds for the whole cluster; on a cluster port set it alone");
            }
            Some((_, password)) if *password == REDACTED.as_bytes() => {
                return refused("that is the placeholder which CONFIG GET shows, and no password");
            }
            Some((_, password)) if password.eq_ignore_ascii_case(DEFAULT.as_bytes()) => {
                return refused(
                    "'default' cannot undo a password; set the previous one, or use \"annulet reset-users\"",
                );
            }
            Some(&(_, password)) => Self::of_users(
                &node.acl.users().with_default_password(Some(password).filter(|it| !it.is_empty())),
            ),
        };
        let has_single_policy = node.settings.initial.has_single_policy;
        let wrong_port = "it holds for the whole cluster; set it on the client port";
        let checked =
            values.iter().filter(|(name, _)| *name != "requirepass").map(|&(name, value)| {
                // The value of every setting is text, so that a replaced character is refused like any invalid one.
                let text = String::from_utf8_lossy(value).into_owned();
                if ClusterPolicy::SETTINGS.contains(&name) {
                    let checked = match mode {
                        Mode::Cluster => Err(wrong_port.to_owned()),
                        Mode::Standalone => {
                            ClusterPolicy::default().with(name, &text).map_err(|it| it.to_string())
                        }
                    };
                    checked.map_err(|reason| Error::ConfigSet { name: name.into(), reason })?;
                    return Ok((name.to_owned(), text));
                }
                let meant = match (kind, name) {
                    (DbKind::Unsharded, "maxmemory-policy") if !has_single_policy => {
                        "unsharded-maxmemory-policy"
                    }
                    _ => name,
                };
                let setting =
                    parse_into(&mut Config::default(), node, meant, &text).map_err(|reason| {
                        Error::ConfigSet { name: name.into(), reason: reason.to_string() }
                    })?;
                Ok((setting.name().to_owned(), text))
            });
        change.values.append(&mut checked.collect::<Result<_, Error>>()?);
        if has_single_policy && let Some(policy) = change.values.get("maxmemory-policy").cloned() {
            change.values.entry("unsharded-maxmemory-policy".to_owned()).or_insert(policy);
        }
        if !change.eviction_settings().is_empty() {
            check_memory(node, &change.values)?;
        }
        Ok(change)
    }

    /// Returns the new values of the settings that control eviction, by their names.
    pub(crate) fn eviction_settings(&self) -> BTreeMap<String, String> {
        let values = self.values.iter().filter(|(name, _)| controls_eviction(name));
        values.map(|(name, text)| (name.clone(), text.clone())).collect()
    }

    /// Returns whether no setting changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns whether the setting with this name is among the changes. An alias does not match.
    pub(crate) fn sets(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Applies the changes to this node.
    pub(crate) fn apply(self, node: &Node) {
        let values: Vec<_> = self.values.iter().map(|(name, text)| (&**name, &**text)).collect();
        apply(node, &values);
    }
}

/// Applies new values to this node. One that it cannot take, which only another node can have accepted, is logged.
pub(crate) fn apply(node: &Node, values: &[(&str, &str)]) {
    // Locked throughout, so that of two concurrent changes the one that CONFIG GET shows is the one in effect. The lock also keeps
    // eviction from combining a new limit with an old policy.
    let mut current = node.settings.current.lock();
    let mut outcomes = Vec::new();
    // The NameNode applies the replication policy, and publishes it in each configuration. `acl::apply` applies the users.
    for &(name, value) in values
        .iter()
        .filter(|(name, _)| !ClusterPolicy::SETTINGS.contains(name) && !is_sensitive(name))
    {
        let mut new = current.clone();
        let outcome = parse_into(&mut new, node, name, value);
        if let Ok(setting) = outcome {
            apply_hook(setting).inspect(|apply| apply(node, &new));
            *current = new;
        }
        outcomes.push((name, value, outcome));
    }
    if values.iter().any(|(name, _)| controls_eviction(name)) {
        node.memory.adapt_to_limit();
    }
    // Writes that evict and acknowledgements of replicas take the lock, so it must not wait for a slow log.
    drop(current);
    for (name, value, outcome) in outcomes {
        match outcome {
            Ok(_) => tracing::info!(name, value, "setting changed"),
            Err(reason) => {
                tracing::warn!(name, value, %reason, "cannot apply a cluster setting; keeping the previous value");
            }
        }
    }
}

/// Adopts the function libraries in the cluster's settings. One call runs at a time.
pub(super) fn apply_functions(node: &Node, settings: &Settings) {
    let version = settings.version_of(FUNCTIONS);
    if version == node.scripts.cache.functions().version {
        return;
    }
    let mut libraries = FunctionLibraries::decode(settings.get(FUNCTIONS).unwrap_or_default())
        .unwrap_or_else(|| {
            tracing::error!("cannot read the functions of the cluster; load them again");
            FunctionLibraries::default()
        });
    libraries.version = version;
    node.scripts.cache.set_functions(libraries);
}

/// Why a setting of a running node does not take a new value. The texts are worded as in Redis.
#[derive(Debug, thiserror::Error)]
enum SettingRefusal {
    #[error("can't set immutable config")]
    Immutable,
    #[error(
        "the path cannot change while a node runs; replace the file, which is reloaded within a second"
    )]
    TlsPath,
    /// The setting's parser has refused the value, and has given this reason.
    #[error("{0}")]
    InvalidValue(String),
    #[error(
        "The operating system is not able to handle the specified number of clients, try with {ceiling}"
    )]
    TooManyClients { ceiling: usize },
}

impl SettingRefusal {
    fn invalid(reason: impl std::fmt::Display) -> Self {
        Self::InvalidValue(reason.to_string())
    }
}

/// Parses a new value of a mutable setting into `config`, and returns the setting. [`DEFAULT`] is the value with which
/// the node was started. After an error the caller must discard `config`.
fn parse_into(
    config: &mut Config,
    node: &Node,
    name: &str,
    text: &str,
) -> Result<&'static Setting<Config>, SettingRefusal> {
    let setting = Config::setting(name).filter(|setting| apply_hook(setting).is_some());
    let setting = setting.ok_or(match name {
        "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file" => SettingRefusal::TlsPath,
        _ => SettingRefusal::Immutable,
    })?;
    if text.eq_ignore_ascii_case(DEFAULT) {
        let initial = (setting.get)(&node.settings.initial);
        return (setting.set)(config, &initial).map(|()| setting).map_err(SettingRefusal::invalid);
    }
    (setting.set)(config, text).map_err(SettingRefusal::invalid)?;
    let ceiling = node.clients.ceiling();
    if setting.name() == "maxclients" && config.maxclients > ceiling {
        return Err(SettingRefusal::TooManyClients { ceiling });
    }
    Ok(setting)
}

/// What has become of a change that was valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeOutcome {
    Applied,
    /// Nothing was changed, because another change of the same settings came first. This node has that one by now.
    Conflict,
}

/// Returns the error for a change that could not be sent to the NameNode.
pub(crate) fn namenode_unreachable(node: &Node) -> Error {
    let reason = format!(
        "the NameNode at {} is unreachable, and it stores the cluster settings and users; nothing was changed (a cluster port changes settings for one node)",
        node.settings.initial.namenode
    );
    Error::TryAgain { reason }
}

/// Changes settings of the whole cluster through the NameNode. They hold on this node when this returns.
///
/// # Errors
/// When the NameNode is down or refuses, and nothing was changed; or when the outcome is unknown.
pub(crate) async fn change_cluster(
    node: &Node,
    change: ConfigChange,
) -> Result<ChangeOutcome, Error> {
    let refused = |reason| Error::Other(format!("ERR nothing was changed: {reason}"));
    let ConfigChange { values: settings, base_version } = change;
    // Limits are checked here first: larger values might exceed those of the link.
    Settings::default().set(settings.clone(), 0).map_err(|it| refused(it.to_string()))?;
    let (guard, mut answered) = node.network.config_changes.begin();
    let message = ToNameNode::Change { number: guard.number, settings, base_version };
    let exchange = async {
        // Fails only when the node stops.
        let _ = node.network.control.send(message).await;
        (&mut answered).await.ok()
    };
    let answer = match timeout(SEND_TIMEOUT, exchange).await {
        Ok(answer) => answer,
        Err(_) if guard.withdraw() => return Err(namenode_unreachable(node)),
        Err(_) => timeout(ANSWER_TIMEOUT, answered).await.ok().and_then(Result::ok),
    };
    match answer {
        Some(None) => Ok(ChangeOutcome::Applied),
        Some(Some(reason)) if reason == VERSION_CONFLICT => Ok(ChangeOutcome::Conflict),
        Some(Some(reason)) => Err(refused(reason)),
        None => {
            let reason = "the NameNode did not answer; CONFIG GET, ACL LIST or FUNCTION LIST shows the current value, and the same change may be sent again";
            Err(Error::Indeterminate { reason: reason.to_owned() })
        }
    }
}
