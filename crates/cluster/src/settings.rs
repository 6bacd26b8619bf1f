//! Settings of the whole cluster: names and values that the NameNode stores and every node applies.
//!
//! Each value has the topology version at which it was decided, so that the later one of two values is known. Only the
//! nodes know the meaning of names and values.

use std::collections::BTreeMap;

use annulet_ring::ShardedDatabases;
use serde::{Deserialize, Serialize};

/// The largest number of settings.
pub const SETTINGS_MAX: usize = 256;
/// The largest total length of names and values in bytes of JSON, without [`FUNCTIONS`], [`KEY_GROUPS`] and [`SENTINEL_CLIENTS`]. The settings are sent
/// to every node that registers.
pub const SETTINGS_BYTES_MAX: usize = 512 * 1024;
/// The part of [`SETTINGS_BYTES_MAX`] that the values of [`ACL`] and [`ACL_WATCHERS`] may take. The rest stays for CONFIG SET and CLIENT PAUSE.
const USERS_BYTES_MAX: usize = SETTINGS_BYTES_MAX - 16 * 1024;
/// The largest length of [`FUNCTIONS`] in bytes. It has a limit of its own, so that it leaves room for users.
pub const FUNCTIONS_BYTES_MAX: usize = 1024 * 1024;
/// The largest length of [`SENTINEL_CLIENTS`] in bytes.
pub const SENTINEL_CLIENTS_BYTES_MAX: usize = 128 * 1024;

/// The value that undoes a setting: each node returns to its own. It is stored like any value, so that it also
/// overrides the older one on nodes that hear of it late.
pub const DEFAULT: &str = "default";

/// The setting with the state of CLIENT PAUSE, which overrides none of the nodes.
pub const CLIENT_PAUSE: &str = "client-pause";

/// The setting with all users, which only DataNodes can read.
pub const ACL: &str = "acl";
/// The setting with a [line](watcher_line) for each password of the users who may watch the topology. It changes with [`ACL`].
pub const ACL_WATCHERS: &str = "acl-watchers";
/// The setting with all function libraries, which only DataNodes can read. JSON escapes only the ends of its lines.
pub const FUNCTIONS: &str = "functions";
/// The setting with the fingerprints of the ACL files and passwords that the cluster has seen, which only DataNodes can read.
pub const SEEN_CREDENTIALS: &str = "seen-credentials";
/// The setting that says which node the Sentinel ports name for each client address and master name.
pub const SENTINEL_CLIENTS: &str = "sentinel-clients";
/// The settings whose new value is derived from the old one. A change of one of them has to start from its latest version.
pub const VERSIONED: [&str; 4] = [ACL, FUNCTIONS, SEEN_CREDENTIALS, SENTINEL_CLIENTS];
/// The reason for refusing a change of a [`VERSIONED`] setting that does not start from its latest version.
pub const VERSION_CONFLICT: &str = "the setting has changed meanwhile";

/// Returns whether a setting is internal: users, their fingerprints, functions or Sentinel clients. It may have password hashes or code,
/// so logs and the status must not show its value.
pub fn is_sensitive(name: &str) -> bool {
    matches!(name, ACL | ACL_WATCHERS | SEEN_CREDENTIALS | FUNCTIONS | SENTINEL_CLIENTS)
}

/// Returns a line of [`ACL_WATCHERS`]. `hash` is the SHA-256 of a password, in hexadecimal.
pub fn watcher_line(user: &str, hash: &str) -> String {
    format!("{user} {hash}\n")
}

/// A setting whose version is that at which the users were last recovered from the nodes, when the store was rebuilt. Its value is
/// always [`DEFAULT`].
pub const ACL_RECOVERED: &str = "acl-recovered";

/// A setting that exists once a node of the cluster has turned its near cache on. Its value is always [`DEFAULT`].
pub const READ_LEASES: &str = "read-leases";

/// The setting with the [`ShardedDatabases`]. Only the NameNode changes it. It is absent in a new cluster with the default modes.
pub const SHARDED_DATABASES: &str = "sharded-databases";
/// The setting with the [`SwitchState`](crate::sharding::SwitchState) of the switch that is under way, or [`DEFAULT`].
pub const MODE_SWITCH: &str = "mode-switch";
/// The setting with a decimal bit mask of the databases in which a switch may have hidden keys.
pub const SWITCHED_DATABASES: &str = "switched-databases";
/// The setting with the [`KeyGroups`](crate::key_groups::KeyGroups). Only the NameNode changes it.
pub const KEY_GROUPS: &str = "key-groups";
/// The settings that say where the keys of each database belong. They override none of the nodes.
pub const SHARDING: [&str; 4] = [SHARDED_DATABASES, MODE_SWITCH, SWITCHED_DATABASES, KEY_GROUPS];

/// The limit that a change of the settings would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SettingsLimitError {
    /// The function libraries would be too large.
    #[error("the functions of a cluster take at most {FUNCTIONS_BYTES_MAX} bytes")]
    Functions,
    /// The table of Sentinel clients would be too large.
    #[error("the Sentinel clients of a cluster take at most {SENTINEL_CLIENTS_BYTES_MAX} bytes")]
    SentinelClients,
    /// The users would be too large.
    #[error("the users of a cluster take at most {USERS_BYTES_MAX} bytes")]
    Users,
    /// There would be too many settings, or they would be too large together.
    #[error(
        "a cluster has at most {SETTINGS_MAX} settings of {SETTINGS_BYTES_MAX} bytes together, its users included"
    )]
    Total,
}

/// Returns the length of a text with the escapes of JSON, in bytes.
fn json_bytes(text: &str) -> usize {
    let escaped = |byte| match byte {
        b'"' | b'\\' | b'\n' | b'\t' => 2,
        ..b' ' => 6,
        _ => 1,
    };
    text.bytes().map(escaped).sum()
}

/// The value of one setting.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Setting {
    /// The requested text.
    pub value: String,
    /// The topology version at which the setting was decided.
    pub version: u64,
    /// Whether `version` is that of a rebuild of the store, so that the time of the command is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovered: bool,
}

impl Setting {
    fn new(value: String, version: u64) -> Self {
        Self { value, version, is_recovered: false }
    }
}

/// Settings by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(BTreeMap<String, Setting>);

impl Settings {
    /// Whether there are no settings.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the total length of all values, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.values().map(|setting| setting.value.len()).sum()
    }

    /// Returns the value of a setting, if it is set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|setting| setting.value.as_str())
    }

    /// Returns the topology version at which a setting was decided; 0 if it is not set.
    pub fn version_of(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |setting| setting.version)
    }

    /// Returns whether a command is known to have changed a setting after this topology version. Only such a value overrides the
    /// explicit value of a process that has started at that version (docs/internals/configuration.md#settings).
    pub fn is_set_after(&self, name: &str, version: u64) -> bool {
        self.0.get(name).is_some_and(|setting| setting.version > version && !setting.is_recovered)
    }

    /// Returns whether nodes may have granted [read leases](crate::read_lease).
    pub fn has_read_leases(&self) -> bool {
        self.0.contains_key(READ_LEASES)
    }

    /// Returns which databases are sharded.
    pub fn sharded_databases(&self) -> ShardedDatabases {
        self.get(SHARDED_DATABASES).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Returns the password hashes with which a user may watch the topology.
    pub fn watcher_hashes(&self, user: &[u8]) -> impl Iterator<Item = &str> {
        let lines = self
            .get(ACL_WATCHERS)
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.split_once(' '));
        lines.filter(move |(name, _)| name.as_bytes() == user).map(|(_, hash)| hash)
    }

    /// Returns the names of all settings, including those whose value is [`DEFAULT`].
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the names and values of the settings that override those of the nodes: all that are neither [`DEFAULT`] nor
    /// [sensitive](is_sensitive).
    pub fn overrides(&self) -> BTreeMap<String, String> {
        let set = self
            .0
            .iter()
            .filter(|(name, _)| *name != CLIENT_PAUSE && !SHARDING.contains(&name.as_str()))
            .filter(|(name, it)| !is_sensitive(name) && !it.value.eq_ignore_ascii_case(DEFAULT));
        set.map(|(name, setting)| (name.clone(), setting.value.clone())).collect()
    }

    /// Returns the settings whose names `is_wanted` accepts.
    pub fn filtered(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        let wanted = self.0.iter().filter(|(name, _)| is_wanted(name));
        Self(wanted.map(|(name, setting)| (name.clone(), setting.clone())).collect())
    }

    /// Changes several settings at once. `version` is the topology version at which they were decided.
    ///
    /// # Errors
    /// When there would be too many, or they would be too long; nothing is changed then.
    pub fn set(
        &mut self,
        values: BTreeMap<String, String>,
        version: u64,
    ) -> Result<(), SettingsLimitError> {
        let mut next = self.clone();
        next.0.extend(values.into_iter().map(|(name, value)| (name, Setting::new(value, version))));
        if next.get(FUNCTIONS).is_some_and(|text| text.len() > FUNCTIONS_BYTES_MAX) {
            return Err(SettingsLimitError::Functions);
        }
        if next.get(SENTINEL_CLIENTS).is_some_and(|text| text.len() > SENTINEL_CLIENTS_BYTES_MAX) {
            return Err(SettingsLimitError::SentinelClients);
        }
        if next.users_bytes() > USERS_BYTES_MAX.max(self.users_bytes()) {
            return Err(SettingsLimitError::Users);
        }
        let others = next.0.iter().filter(|(name, _)| {
            !matches!(name.as_str(), FUNCTIONS | KEY_GROUPS | SENTINEL_CLIENTS)
        });
        let bytes: usize = others.map(|(name, it)| json_bytes(name) + json_bytes(&it.value)).sum();
        if next.0.len() > SETTINGS_MAX || bytes > SETTINGS_BYTES_MAX {
            return Err(SettingsLimitError::Total);
        }
        *self = next;
        Ok(())
    }

    /// Changes one of the NameNode's own short settings. The limits do not apply, so that no other setting can prevent the change.
    pub(crate) fn set_reserved(&mut self, name: &str, value: impl std::fmt::Display, version: u64) {
        self.0.insert(name.to_owned(), Setting::new(value.to_string(), version));
    }

    fn users_bytes(&self) -> usize {
        [ACL, ACL_WATCHERS].into_iter().filter_map(|name| self.get(name)).map(json_bytes).sum()
    }

    /// Returns the name of a setting for which `other` has a later value.
    pub fn later_in<'a>(&self, other: &'a Self) -> Option<&'a str> {
        other
            .0
            .iter()
            .find(|(name, theirs)| self.is_later(name, theirs))
            .map(|(name, _)| name.as_str())
    }

    /// Adopts the later values of `other`, and returns their names and values.
    pub fn learn<'a>(&mut self, other: &'a Self) -> Vec<(&'a str, &'a str)> {
        let mut learned = Vec::new();
        for (name, theirs) in &other.0 {
            if self.is_later(name, theirs) {
                self.0.insert(name.clone(), theirs.clone());
                learned.push((name.as_str(), theirs.value.as_str()));
            }
        }
        learned
    }

    fn is_later(&self, name: &str, theirs: &Setting) -> bool {
        self.0.get(name).is_none_or(|ours| theirs.version > ours.version)
    }

    /// Returns the settings decided after `version`.
    #[must_use]
    pub fn since(&self, version: u64) -> Self {
        let later = self.0.iter().filter(|(_, setting)| setting.version > version);
        Self(later.map(|(name, setting)| (name.clone(), setting.clone())).collect())
    }

    /// Marks all settings as decided at `version`, after the rebuild of a store.
    pub fn decide_anew(&mut self, version: u64) {
        if self.0.contains_key(ACL) {
            self.0.insert(ACL_RECOVERED.to_owned(), Setting::new(DEFAULT.to_owned(), version));
        }
        for setting in self.0.values_mut() {
            (setting.version, setting.is_recovered) = (version, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(values: &[(&str, &str, u64)]) -> Settings {
        let mut settings = Settings::default();
        for (name, value, version) in values {
            let one = BTreeMap::from([((*name).to_owned(), (*value).to_owned())]);
            settings.set(one, *version).expect("there is room");
        }
        settings
    }

    #[test]
    fn the_later_value_counts_for_each_setting_by_itself() {
        let mut ours = settings(&[("a", "1", 5), ("b", "1", 9)]);
        let theirs = settings(&[("a", "2", 6), ("b", "2", 6), ("c", "2", 1)]);
        assert_eq!(ours.later_in(&theirs), Some("a"));
        assert_eq!(ours.learn(&theirs), [("a", "2"), ("c", "2")]);
        assert_eq!(
            (ours.get("a"), ours.get("b"), ours.get("c")),
            (Some("2"), Some("1"), Some("2"))
        );
        assert_eq!(ours.learn(&theirs), [], "nothing is later any more");
        assert_eq!(ours.since(6), settings(&[("b", "1", 9)]));
    }

    #[test]
    fn functions_and_users_leave_room_for_other_settings_and_escapes_count() {
        let mut ours = settings(&[(FUNCTIONS, &"x".repeat(FUNCTIONS_BYTES_MAX), 1)]);
        let mut fits = |name: &str, value| ours.set([(name.to_owned(), value)].into(), 2).is_ok();
        assert!(fits(ACL, "x".repeat(USERS_BYTES_MAX)));
        assert!(!fits(ACL_WATCHERS, "x".to_owned()));
        assert!(fits(CLIENT_PAUSE, "x".repeat(10_000)));
        assert!(!fits(ACL, "\x01".repeat(SETTINGS_BYTES_MAX / 5)));
        assert!(!fits(FUNCTIONS, "x".repeat(FUNCTIONS_BYTES_MAX + 1)));
    }

    #[test]
    fn a_change_beyond_the_limits_changes_nothing() {
        let mut ours = settings(&[("a", "1", 1)]);
        let before = ours.clone();
        let many = (0..SETTINGS_MAX).map(|number| (number.to_string(), String::new())).collect();
        assert!(ours.set(many, 2).is_err());
        let large = BTreeMap::from([("a".to_owned(), "x".repeat(SETTINGS_BYTES_MAX))]);
        assert!(ours.set(large, 2).is_err());
        assert_eq!(ours, before);
    }
}
