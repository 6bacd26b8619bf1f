//! Remembers with which values the DataNodes were started, so that a node can tell whether its files have been edited
//! (docs/decisions/0079).

use std::collections::BTreeMap;

use annulet_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::{CONFIGURED, Settings};

/// The most ACL files, and the most passwords, that are remembered.
const HISTORY_MAX: usize = 64;
/// The most nodes that are remembered although they are no members. A node without a data directory leaves when it restarts.
const FORMER_MEMBERS_MAX: usize = 32;

/// A setting from which a node takes users when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserSource {
    /// The content of `aclfile`.
    AclFile,
    /// The value of `requirepass`.
    Password,
}

/// How the content of a [`UserSource`] compares with what the cluster has loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceChange {
    /// The node has had this content before, or is catching up with content that another node has loaded.
    AlreadyLoaded,
    /// The node has not had this source before, and the cluster has never loaded this content.
    New,
    /// The node has had other content before, and is the first one with this edit.
    Edited,
}

/// A setting of one node that CONFIG SET has changed for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OverriddenSetting {
    /// The name of the setting.
    pub name: String,
    /// The value with which the node was started.
    pub configured: String,
    /// The value that the cluster stores.
    pub stored: String,
}

/// The values with which the DataNodes were started, as far as the cluster's settings may override them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredValues {
    /// For each [`UserSource`], the fingerprints of its contents in the order in which they were last loaded.
    histories: [Vec<u64>; 2],
    /// The record that has changed last comes last.
    nodes: Vec<(NodeId, NodeValues)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct NodeValues {
    /// For each [`UserSource`], the fingerprint of the content that the node has last read or written.
    fingerprints: [Option<u64>; 2],
    /// Whether the node has had `requirepass`, and was last started without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_password_removed: bool,
    /// The settings that CONFIG SET has changed, by name.
    settings: BTreeMap<String, ConfiguredValue>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ConfiguredValue {
    value: String,
    /// The stored value that the node ignores, because its own value was edited later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    supersedes: Option<String>,
}

impl ConfiguredValues {
    /// Returns the values that are stored in the settings of a cluster.
    pub fn of(settings: &Settings) -> Self {
        let text = settings.get(CONFIGURED);
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the value of the setting [`CONFIGURED`]. It leaves out the oldest nodes that are not among `members`.
    pub fn encode(mut self, members: &[&NodeId]) -> String {
        let former = self.nodes.iter().filter(|(id, _)| !members.contains(&id)).count();
        let mut surplus = former.saturating_sub(FORMER_MEMBERS_MAX);
        self.nodes.retain(|(id, _)| {
            let is_dropped = surplus > 0 && !members.contains(&id);
            surplus -= usize::from(is_dropped);
            !is_dropped
        });
        serde_json::to_string(&self).expect("all keys are strings")
    }

    /// Records the content of a source with which a node has started, and returns whether that is an edit.
    pub fn note_start(
        &mut self,
        id: &NodeId,
        source: UserSource,
        fingerprint: u64,
    ) -> SourceChange {
        let previous = self.fingerprint(id, source);
        let position = |wanted| self.histories[source as usize].iter().position(|it| *it == wanted);
        // Content that is older than the previous content of the node is an edit too: the operator has gone back to it.
        let is_catching_up = position(fingerprint) > previous.and_then(position);
        if previous == Some(fingerprint) || is_catching_up {
            self.update(id, |it| it.fingerprints[source as usize] = Some(fingerprint));
            return SourceChange::AlreadyLoaded;
        }
        self.note_load(id, source, fingerprint);
        if previous.is_some() { SourceChange::Edited } else { SourceChange::New }
    }

    /// Returns the fingerprint of the content that a node has last had in a source. For a node that has had none, it returns the one
    /// that the cluster has loaded last.
    pub fn previous(&self, id: &NodeId, source: UserSource) -> Option<u64> {
        self.fingerprint(id, source).or_else(|| self.histories[source as usize].last().copied())
    }

    /// Records whether a node has started with `requirepass`. Returns whether that setting was removed before, and is back now.
    pub fn note_has_password(&mut self, id: &NodeId, has_password: bool) -> bool {
        let was_removed = self.node(id).is_some_and(|it| it.is_password_removed);
        let has_had_one = self.fingerprint(id, UserSource::Password).is_some();
        self.update(id, |it| it.is_password_removed = has_had_one && !has_password);
        was_removed && has_password
    }

    /// Records that the users of the cluster now match this content of a node's source.
    pub fn note_load(&mut self, id: &NodeId, source: UserSource, fingerprint: u64) {
        let history = &mut self.histories[source as usize];
        history.retain(|it| *it != fingerprint);
        history.push(fingerprint);
        history.drain(..history.len().saturating_sub(HISTORY_MAX));
        self.update(id, |it| it.fingerprints[source as usize] = Some(fingerprint));
    }

    /// Returns whether a node ignores the stored value of a setting, because its own value was edited later.
    pub fn is_superseded(&self, id: &NodeId, setting: &OverriddenSetting) -> bool {
        self.value(id, &setting.name).is_some_and(|it| {
            it.value != setting.configured || it.supersedes.as_ref() == Some(&setting.stored)
        })
    }

    /// Records all settings of a node that CONFIG SET has changed for the cluster.
    pub fn note_overrides(&mut self, id: &NodeId, settings: &[OverriddenSetting]) {
        let record = |setting: &OverriddenSetting| {
            let supersedes = self.is_superseded(id, setting).then(|| setting.stored.clone());
            (
                setting.name.clone(),
                ConfiguredValue { value: setting.configured.clone(), supersedes },
            )
        };
        let settings = settings.iter().map(record).collect();
        self.update(id, |it| it.settings = settings);
    }

    /// Records a CONFIG SET, which is later than all edits and so holds on every node.
    pub fn note_config_set(&mut self, name: &str) {
        let values = self.nodes.iter_mut().filter_map(|(_, node)| node.settings.get_mut(name));
        values.for_each(|it| it.supersedes = None);
    }

    fn node(&self, id: &NodeId) -> Option<&NodeValues> {
        self.nodes.iter().find(|(other, _)| other == id).map(|(_, values)| values)
    }

    fn fingerprint(&self, id: &NodeId, source: UserSource) -> Option<u64> {
        self.node(id)?.fingerprints[source as usize]
    }

    fn value(&self, id: &NodeId, name: &str) -> Option<&ConfiguredValue> {
        self.node(id)?.settings.get(name)
    }

    /// Changes the record of a node. A node that has nothing to record gets no record.
    fn update(&mut self, id: &NodeId, change: impl FnOnce(&mut NodeValues)) {
        let before = self.node(id).cloned().unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            self.nodes.retain(|(other, _)| other != id);
            self.nodes.push((id.clone(), after));
        }
    }
}

#[cfg(test)]
mod tests {
    use SourceChange::{AlreadyLoaded, Edited, New};

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    /// Starts nodes in turn, each with the fingerprint of its ACL file.
    #[track_caller]
    fn assert_starts(values: &mut ConfiguredValues, starts: &[(&str, u64, SourceChange)]) {
        for (step, &(name, file, expected)) in starts.iter().enumerate() {
            assert_eq!(values.note_start(&id(name), UserSource::AclFile, file), expected, "{step}");
        }
    }

    fn two_nodes_with_file_1() -> ConfiguredValues {
        let mut values = ConfiguredValues::default();
        assert_starts(&mut values, &[("a", 1, New), ("b", 1, AlreadyLoaded)]);
        values
    }

    #[test]
    fn a_rolling_restart_loads_an_edit_once_and_no_old_file_undoes_it() {
        let starts = [
            ("a", 2, Edited),
            ("a", 2, AlreadyLoaded),
            ("b", 1, AlreadyLoaded),
            ("newcomer", 1, AlreadyLoaded),
            ("a", 3, Edited),
            ("b", 2, AlreadyLoaded),
            ("b", 3, AlreadyLoaded),
            ("replacement", 4, New),
        ];
        assert_starts(&mut two_nodes_with_file_1(), &starts);
    }

    #[test]
    fn going_back_to_an_earlier_file_is_an_edit() {
        let starts =
            [("a", 2, Edited), ("b", 2, AlreadyLoaded), ("b", 1, Edited), ("a", 1, AlreadyLoaded)];
        assert_starts(&mut two_nodes_with_file_1(), &starts);
    }

    #[test]
    fn a_file_that_a_command_has_loaded_or_saved_is_no_edit() {
        let mut values = two_nodes_with_file_1();
        values.note_load(&id("a"), UserSource::AclFile, 2);
        values.note_load(&id("a"), UserSource::AclFile, 3);
        assert_starts(&mut values, &[("a", 3, AlreadyLoaded), ("b", 2, AlreadyLoaded)]);
    }

    #[test]
    fn an_edited_setting_supersedes_the_stored_value_on_its_node_until_the_next_config_set() {
        let [a, b] = ["a", "b"].map(id);
        let [old, edited] = ["0", "60"].map(|configured| OverriddenSetting {
            name: "timeout".to_owned(),
            configured: configured.to_owned(),
            stored: "300".to_owned(),
        });
        let mut values = ConfiguredValues::default();
        values.note_overrides(&a, std::slice::from_ref(&old));
        values.note_overrides(&b, std::slice::from_ref(&old));
        assert!(!values.is_superseded(&a, &old) && values.is_superseded(&a, &edited));
        values.note_overrides(&a, std::slice::from_ref(&edited));
        assert!(values.is_superseded(&a, &edited) && !values.is_superseded(&b, &old));
        values.note_config_set("timeout");
        assert!(!values.is_superseded(&a, &edited));
    }

    #[test]
    fn the_record_is_bounded_and_keeps_all_members() {
        let mut values = two_nodes_with_file_1();
        for number in 10..1000 {
            values.note_start(&id(&format!("n{number}")), UserSource::AclFile, number);
        }
        let mut settings = Settings::default();
        settings.set([(CONFIGURED.to_owned(), values.encode(&[&id("a")]))].into(), 1).unwrap();
        let mut values = ConfiguredValues::of(&settings);
        assert_eq!(values.nodes.len(), 1 + FORMER_MEMBERS_MAX);
        assert_eq!(values.histories[0].len(), HISTORY_MAX);
        assert_starts(&mut values, &[("a", 1, AlreadyLoaded), ("n999", 5, Edited)]);
    }
}
