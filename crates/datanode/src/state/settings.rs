//! The settings that can change while the node runs: one table for CONFIG GET, CONFIG SET, and the settings that the
//! NameNode distributes.
//!
//! A change on a sharded port holds for the whole cluster: this node checks it and sends it to the NameNode, which stores
//! it and distributes it to every node, also to those that start later. A change on a cluster port holds for this node
//! only, until it stops. The latest change wins, and any change wins over the settings file. The value `default`
//! undoes a change.

mod pending_changes;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::settings::DEFAULT;
use annulet_commands::{EventClass, EventClasses, Mode};
use annulet_resp::Error;
use annulet_store::DbKind;

pub(crate) use self::pending_changes::{PendingConfigChanges, change_cluster};
use super::node::Node;
use super::stats::SlowLog;
use super::{clients, memory};
use crate::config::eviction_policy::Policy;
use crate::config::{AUTO, MOVE_RATE_MIN, size};

/// One setting. Its parsed value is a number; for a word it is an index in the list of possible words.
pub(crate) struct Setting {
    /// Redis's name, or the key of the settings file where Redis has no such setting.
    pub(crate) name: &'static str,
    /// Returns the parsed value that the node has without CONFIG SET: from its file, environment and flags.
    default: fn(&Node) -> u64,
    /// Returns the present value as CONFIG GET shows it.
    pub(crate) read: fn(&Node) -> String,
    /// Parses a new value without setting it. The error is worded as in Redis.
    parse: fn(&Node, &str) -> Result<u64, String>,
    /// Sets the parsed value.
    set: fn(&Node, u64),
}

impl Setting {
    /// Parses a new value, which may be [`DEFAULT`], without setting it. The error is worded as in Redis.
    fn value_of(&self, node: &Node, text: &str) -> Result<u64, String> {
        match text.eq_ignore_ascii_case(DEFAULT) {
            true => Ok((self.default)(node)),
            false => (self.parse)(node, text),
        }
    }
}

/// The name of the eviction policy of the port that is asked.
const POLICY: &str = "maxmemory-policy";
/// The name of the eviction policy of the unsharded port, on every port and at the NameNode.
const UNSHARDED_POLICY: &str = "unsharded-maxmemory-policy";

/// All settings that can change.
pub(crate) const TABLE: &[Setting] = &[
    Setting {
        name: "latency-monitor-threshold",
        default: |_| 0,
        read: |node| node.stats.spikes.millis_min.load(Relaxed).to_string(),
        parse: |_, text| number(text, 0, i64::MAX).map(i64::cast_unsigned),
        set: |node, millis| node.stats.spikes.millis_min.store(millis, Relaxed),
    },
    Setting {
        name: "maxclients",
        default: |node| node.config.maxclients.min(node.clients.ceiling()) as u64,
        read: |node| node.clients.max().to_string(),
        parse: |node, text| clients_max(text, node.clients.ceiling()),
        set: |node, number| node.clients.set_max(number as usize),
    },
    Setting {
        name: "maxmemory",
        default: |node| maxmemory(node, &node.config.maxmemory, 0).unwrap_or_default(),
        read: |node| node.memory.max().to_string(),
        parse: |node, text| maxmemory(node, text, MEMORY_MIN),
        set: |node, bytes| node.memory.set_max(bytes, &node.clients),
    },
    Setting {
        name: POLICY,
        default: |node| policy(&node.config.maxmemory_policy).unwrap_or_default(),
        read: |node| node.memory.policy(DbKind::Sharded).name().to_owned(),
        parse: |_, text| policy(text),
        set: |node, number| memory::set_policy(node, DbKind::Sharded, Policy::of(number)),
    },
    Setting {
        name: UNSHARDED_POLICY,
        default: |node| policy(&node.config.unsharded_maxmemory_policy).unwrap_or_default(),
        read: |node| node.memory.policy(DbKind::Unsharded).name().to_owned(),
        parse: |_, text| policy(text),
        set: |node, number| memory::set_policy(node, DbKind::Unsharded, Policy::of(number)),
    },
    Setting {
        name: "maxmemory-samples",
        default: |_| memory::SAMPLES.into(),
        read: |node| node.memory.samples().to_string(),
        parse: |_, text| number(text, 1, SAMPLES_MAX).map(|samples| samples as u64),
        set: |node, number| node.memory.set_samples(number as u32),
    },
    Setting {
        name: "maxmemory-clients",
        default: |node| node.config.client_buffers_max,
        read: |node| node.clients.buffer_bytes_max().to_string(),
        parse: |_, text| {
            size::part(text, annulet_net::process::system_memory_bytes(), CLIENT_BUFFERS_MIN)
        },
        set: |node, bytes| node.clients.set_buffer_bytes_max(clients::buffers_max(bytes)),
    },
    Setting {
        name: "move_rate_max",
        default: |node| node.config.move_rate_max,
        read: |node| node.migration.rate_limiter.bytes_per_second().to_string(),
        parse: |_, text| size::bytes(text, MOVE_RATE_MIN),
        set: |node, bytes| node.migration.rate_limiter.set(bytes),
    },
    Setting {
        name: "notify-keyspace-events",
        default: |_| 0,
        read: |node| node.key_events.classes().to_string(),
        parse: |_, text| {
            let classes = EventClasses::parse(text).map(|classes| u64::from(classes.bits()));
            classes
                .ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())
        },
        set: |node, bits| {
            let classes = EventClasses::of_bits(bits as u16);
            node.key_events.set_classes(classes);
            node.keyspace().expire_promptly(classes.publishes_class(EventClass::Expired));
        },
    },
    Setting {
        name: "protected-mode",
        default: |node| node.config.protected_mode.into(),
        read: |node| if node.is_protected.load(Relaxed) { "yes" } else { "no" }.to_owned(),
        parse: |_, text| yes_or_no(text),
        set: |node, yes| node.is_protected.store(yes != 0, Relaxed),
    },
    Setting {
        name: "slowlog-log-slower-than",
        default: |_| SlowLog::default().micros_min.into_inner(),
        // -1: no command is ever logged.
        read: |node| node.stats.slow_log.micros_min.load(Relaxed).cast_signed().to_string(),
        parse: |_, text| number(text, -1, i64::MAX).map(i64::cast_unsigned),
        set: |node, micros| node.stats.set_slow_log_micros(micros),
    },
    Setting {
        name: "slowlog-max-len",
        default: |_| SlowLog::default().len_max.into_inner() as u64,
        read: |node| node.stats.slow_log.len_max.load(Relaxed).to_string(),
        parse: |_, text| number(text, 0, SLOW_LOG_LEN_MAX).map(i64::cast_unsigned),
        set: |node, len| node.stats.slow_log.len_max.store(len as usize, Relaxed),
    },
    Setting {
        name: "timeout",
        default: |node| node.config.timeout.into(),
        read: |node| node.idle_timeout_s.load(Relaxed).to_string(),
        parse: |_, text| number(text, 0, i32::MAX.into()).map(i64::cast_unsigned),
        set: |node, seconds| {
            node.idle_timeout_s.store(seconds as u32, Relaxed);
            node.clients.wake_all();
        },
    },
];

/// Entries of the slow log take up to 4 KiB each.
const SLOW_LOG_LEN_MAX: i64 = 100_000;
/// The empty tables take about this much.
const MEMORY_MIN: u64 = 1024 * 1024;
/// With less memory for buffers every new client would be refused, including one that wants to raise the limit.
const CLIENT_BUFFERS_MIN: u64 = 1024 * 1024;

/// Upper bound of `maxmemory-samples`, as in Redis.
const SAMPLES_MAX: i64 = 64;

/// Checked changes of settings.
pub(crate) struct Change(Vec<(&'static Setting, String, u64)>);

impl Change {
    /// Checks all new values that a client on a port of this mode has sent; changes nothing.
    ///
    /// # Errors
    /// [`Error::ConfigSet`] for the first value that is not valid.
    pub(crate) fn check(
        node: &Node,
        mode: Mode,
        settings: &[(&str, &[u8])],
    ) -> Result<Self, Error> {
        let checked = settings.iter().map(|&(name, value)| {
            // The value of every setting is text, so that a replaced character is refused like any invalid one.
            let text = String::from_utf8_lossy(value).into_owned();
            let meant =
                if mode == Mode::Unsharded && name == POLICY { UNSHARDED_POLICY } else { name };
            let immutable = || why_immutable(name).to_owned();
            let parsed = find(meant).ok_or_else(immutable).and_then(|setting| {
                let value = setting.value_of(node, &text)?;
                Ok((setting, text, value))
            });
            parsed.map_err(|reason| Error::ConfigSet { name: name.into(), reason })
        });
        checked.collect::<Result<_, _>>().map(Self)
    }

    /// Applies the changes to this node.
    pub(crate) fn apply(self, node: &Node) {
        for (setting, _, value) in self.0 {
            (setting.set)(node, value);
        }
    }

    /// Returns the changes as they are sent to the NameNode.
    fn into_texts(self) -> BTreeMap<String, String> {
        self.0.into_iter().map(|(setting, text, _)| (setting.name.to_owned(), text)).collect()
    }
}

pub(crate) fn find(name: &str) -> Option<&'static Setting> {
    TABLE.iter().find(|setting| setting.name == name)
}

/// Applies settings of the cluster to this node, over its own changes.
pub(crate) fn obey(node: &Node, settings: &[(&str, &str)]) {
    for &(setting, value) in settings {
        let Some(row) = find(setting) else {
            tracing::warn!(
                setting,
                value,
                "the cluster has a setting that this release does not know; it is left out here"
            );
            continue;
        };
        match row.value_of(node, value) {
            Ok(parsed) => {
                (row.set)(node, parsed);
                tracing::info!(setting, value, "applied cluster setting");
            }
            Err(reason) => {
                let kept = (row.read)(node);
                tracing::warn!(setting, value, %reason, %kept, "this node cannot take a setting of the cluster and keeps its own");
            }
        }
    }
}

/// Returns why CONFIG SET refuses a setting that is not in [`TABLE`].
fn why_immutable(name: &str) -> &'static str {
    match name {
        "requirepass" => {
            "the password cannot change while a node runs; set requirepass in the settings of each node and restart the nodes one at a time"
        }
        _ => "can't set immutable config",
    }
}

/// Parses `maxmemory`: "auto", a size or a percentage of at least `min` bytes, or 0.
fn maxmemory(node: &Node, text: &str, min: u64) -> Result<u64, String> {
    match text.eq_ignore_ascii_case(AUTO) {
        true => Ok(memory::auto_max(node)),
        false => size::part(text, annulet_net::process::memory_limit_bytes(), min),
    }
}

/// Parses `maxclients`; `ceiling` is the largest number for which the process may have open files.
fn clients_max(text: &str, ceiling: usize) -> Result<u64, String> {
    let limit = annulet_resp::parse_integer(text.as_bytes())
        .ok_or("argument couldn't be parsed into an integer")?;
    let limit = u32::try_from(limit).ok().filter(|limit| *limit > 0);
    let limit = limit.ok_or("argument must be between 1 and 4294967295 inclusive")?;
    if limit as usize > ceiling {
        return Err(format!(
            "The operating system is not able to handle the specified number of clients, try with {ceiling}"
        ));
    }
    Ok(u64::from(limit))
}

fn number(text: &str, min: i64, max: i64) -> Result<i64, String> {
    let number = annulet_resp::parse_integer(text.as_bytes())
        .ok_or("argument couldn't be parsed into an integer")?;
    match (min..=max).contains(&number) {
        true => Ok(number),
        false => Err(format!("argument must be between {min} and {max} inclusive")),
    }
}

fn policy(text: &str) -> Result<u64, String> {
    let unknown = || format!("argument(s) must be one of the following: {}", Policy::names());
    Policy::parse(text).map(Policy::number).ok_or_else(unknown)
}

fn yes_or_no(text: &str) -> Result<u64, String> {
    let words = ["no", "yes"];
    let place = words.iter().position(|word| word.eq_ignore_ascii_case(text));
    place.map(|place| place as u64).ok_or_else(|| "argument must be 'yes' or 'no'".to_owned())
}

#[cfg(test)]
mod tests;
