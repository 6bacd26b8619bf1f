//! Lets the later one win: an edit of a node's own settings, or a change that the cluster stores (docs/decisions/0079).

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_cluster::settings::{
    CONFIGURED, ConfiguredValues, OverriddenSetting, Settings, SourceChange, UserSource,
};
use annulet_cluster::view::View;
use annulet_commands::Users;
use annulet_net::settings::SettingsTable;
use annulet_ring::NodeId;

use super::settings::ConfigChange;
use crate::config::Config;
use crate::node::Node;
use crate::state::acl;

/// Builds a change of the cluster's settings that updates the [`ConfiguredValues`].
///
/// It must be created before the users are read from which new ones are derived. The NameNode then notices every concurrent change.
pub(crate) struct ConfiguredChange {
    me: NodeId,
    view: Arc<View>,
    configured: ConfiguredValues,
    /// The other settings that change, by name.
    values: BTreeMap<String, String>,
}

impl ConfiguredChange {
    pub(crate) fn new(node: &Node) -> Self {
        let view = Arc::clone(&node.topology.view());
        let configured = ConfiguredValues::of(view.settings());
        Self { me: node.topology.me().id, view, configured, values: BTreeMap::new() }
    }

    /// Records the file of an ACL LOAD or ACL SAVE. `users` are the new users of an ACL LOAD.
    pub(crate) fn note_acl_file(&mut self, fingerprint: u64, users: Option<&Users>) {
        self.configured.note_load(&self.me, UserSource::AclFile, fingerprint);
        self.values.extend(users.map(acl::to_settings).unwrap_or_default());
    }

    /// Records the `aclfile` and `requirepass` with which the node has started. If they were edited, they change the users.
    pub(crate) fn note_start(&mut self, node: &Node) {
        let config = &node.settings.initial;
        let own = &node.acl.configured;
        let current = node.acl.users();
        let mut users = None;
        let mut has_lost_default_line = false;
        if config.aclfile.is_some() {
            let had_default_line = self
                .configured
                .previous(&self.me, UserSource::AclFile)
                .is_some_and(Users::had_stored_default);
            let change =
                self.configured.note_start(&self.me, UserSource::AclFile, own.fingerprint());
            // A file that is new to the cluster is stored too. But an empty one that is added for ACL SAVE must not delete the users, and
            // the file of one new node must not remove the password of the others.
            let removes_password = own.is_default_stored()
                && own.default_user().needs_no_password()
                && self.configured.previous(&self.me, UserSource::Password).is_some();
            if must_store(change, own.stored().next().is_some() && !removes_password) {
                users = Some(current.replaced_by(own));
                has_lost_default_line = had_default_line;
            }
        }
        let is_password_back =
            self.configured.note_has_password(&self.me, config.requirepass.is_some());
        // A missing `requirepass` does not change the stored users, so that one node without it cannot open the other nodes.
        if let Some(password) = config.requirepass.as_ref().map(|it| it.reveal().as_bytes()) {
            let fingerprint = Users::new(Some(password)).with_stored_default().fingerprint();
            let change = self.configured.note_start(&self.me, UserSource::Password, fingerprint);
            let applies = has_lost_default_line
                || is_password_back && current.default_user().needs_no_password()
                || must_store(change, current.is_default_stored());
            // A line for `default` in the ACL file wins over `requirepass`.
            if applies && !own.is_default_stored() {
                users =
                    Some(users.as_ref().unwrap_or(&current).with_default_password(Some(password)));
            }
        }
        self.values.extend(users.as_ref().map(acl::to_settings).unwrap_or_default());
    }

    /// Records the node's own values of the settings that CONFIG SET has changed.
    pub(crate) fn note_overrides(&mut self, node: &Node) {
        let overrides = self.view.settings().overrides();
        let settings: Vec<_> =
            overrides.iter().filter_map(|(name, stored)| overridden(node, name, stored)).collect();
        self.configured.note_overrides(&self.me, &settings);
    }

    /// Returns the change of a CONFIG SET so that it also holds on the nodes whose own values were edited.
    pub(crate) fn with_config_set(mut self, change: ConfigChange) -> ConfigChange {
        change.values.keys().for_each(|name| self.configured.note_config_set(name));
        self.values = change.values;
        self.finish()
    }

    /// Returns the change, which is empty if there is nothing new to store.
    pub(crate) fn finish(self) -> ConfigChange {
        let Self { me, view, configured, mut values } = self;
        if configured != ConfiguredValues::of(view.settings()) {
            values.insert(CONFIGURED.to_owned(), configured.encode(&members(&view, &me)));
        }
        ConfigChange { values, base_version: view.version() }
    }
}

/// Returns whether the users of a source have to be stored for the cluster. `stores_new` decides for a source that the node has not had.
///
/// An edit is stored even if no stored users override it. Otherwise a command on a node that has not restarted yet would store the old
/// users.
fn must_store(change: SourceChange, stores_new: bool) -> bool {
    match change {
        SourceChange::AlreadyLoaded => false,
        SourceChange::New => stores_new,
        SourceChange::Edited => true,
    }
}

/// Returns the ids of the members, and that of this node.
fn members<'a>(view: &'a View, me: &'a NodeId) -> Vec<&'a NodeId> {
    view.members().iter().map(|member| &member.node.id).chain([me]).collect()
}

/// Returns a stored setting with the node's own value; `None` if it is no setting of a DataNode.
fn overridden(node: &Node, name: &str, stored: &str) -> Option<OverriddenSetting> {
    let configured = (Config::setting(name)?.get)(&node.settings.initial);
    Some(OverriddenSetting { name: name.to_owned(), configured, stored: stored.to_owned() })
}

/// Logs a warning for each setting in which an earlier CONFIG SET wins over the node's own value.
/// Users of Redis expect a restart to undo CONFIG SET.
pub(crate) fn warn_of_overrides(node: &Node) {
    let overrides = node.topology.view().settings().overrides();
    let current = node.settings.current.lock().clone();
    for setting in overrides.keys().filter_map(|name| Config::setting(name)) {
        let name = setting.name();
        let own = (setting.get)(&node.settings.initial);
        let effective = (setting.get)(&current);
        if effective != own {
            tracing::warn!(
                "{name} is {effective:?} because of an earlier CONFIG SET, although this node was started with {own:?}; to undo that, run \"CONFIG SET {name} default\""
            );
        }
    }
}

/// Removes those names and values from `changed` for which this node's own value was edited later.
pub(super) fn remove_superseded(node: &Node, settings: &Settings, changed: &mut Vec<(&str, &str)>) {
    if changed.iter().all(|(name, _)| Config::setting(name).is_none()) {
        return;
    }
    let configured = ConfiguredValues::of(settings);
    let me = node.topology.me().id;
    changed.retain(|(name, stored)| {
        !overridden(node, name, stored).is_some_and(|it| configured.is_superseded(&me, &it))
    });
}
