//! Settings of the whole cluster: a node asks for a change, the NameNode decides, and every node applies it.

use std::collections::BTreeMap;

use super::{AdminError, AdminReply, Coordinator, Effect, LinkId, RequestId};
use crate::message::ToNode;
use crate::settings::{
    ACL, ACL_WATCHERS, CLIENT_PAUSE, DEFAULT, FUNCTIONS, SENTINEL_CLIENTS, Settings,
    VERSION_CONFLICT, VERSIONED, is_sensitive,
};

/// The largest number of changes that may wait until decisions are allowed.
const PENDING_SETTINGS_MAX: usize = 256;
/// The rate at which settings are written to a shared store. The etcd behind a Kubernetes API keeps all versions for five to ten
/// minutes, and becomes read-only at 2 GiB by default.
const SETTINGS_BYTES_PER_MS: u64 = 500;
/// Settings up to this size may change at any rate.
const SMALL_SETTINGS_BYTES_MAX: usize = 16 << 10;
/// A warning lists the nodes with the most common value of a setting only if they are at most this many.
const LISTED_MAJORITY_MAX: usize = 3;

/// A requested change of settings.
#[derive(Debug, Clone, Hash)]
pub(super) struct PendingSettingsChange {
    link: LinkId,
    number: u64,
    settings: BTreeMap<String, String>,
    base_version: u64,
}

impl Coordinator {
    /// Handles a request to change settings. [`Coordinator::apply_pending_settings`] decides about it in the same step,
    /// if decisions are allowed.
    pub(super) fn change_requested(
        &mut self,
        link: LinkId,
        number: u64,
        settings: BTreeMap<String, String>,
        base_version: u64,
    ) {
        if self.pending_settings.len() < PENDING_SETTINGS_MAX {
            return self.pending_settings.push(PendingSettingsChange {
                link,
                number,
                settings,
                base_version,
            });
        }
        let refused = Some("too many configuration changes are pending; try again".to_owned());
        self.send(link, ToNode::Changed { number, refused });
    }

    /// Decides about requested changes. After a start they wait until it is known whether the store is stale.
    /// During a rebuild they are refused.
    pub(super) fn apply_pending_settings(&mut self, now_ms: u64) {
        self.restore_explicit_settings();
        let pause_reason = self.pause_reason();
        // A pause ends at a fixed time, so it cannot wait. The changes before it keep their order.
        let is_urgent =
            self.pending_settings.iter().any(|it| it.settings.contains_key(CLIENT_PAUSE));
        if self.pending_settings.is_empty()
            || (now_ms < self.settings_due_ms && !is_urgent)
            || (self.are_decisions_paused() && pause_reason.is_none())
        {
            return;
        }
        for PendingSettingsChange { link, number, settings, base_version } in
            std::mem::take(&mut self.pending_settings)
        {
            // A client whose node has lost its link has been told that the outcome is unknown.
            if !self.links.contains_key(&link) {
                continue;
            }
            let is_outdated =
                |name| settings.contains_key(name) && base_version < self.settings.version_of(name);
            let refused = match &pause_reason {
                Some(reason) => Some(reason.clone()),
                None if VERSIONED.into_iter().any(is_outdated) => Some(VERSION_CONFLICT.to_owned()),
                // Cluster clients repeat a change of functions on every node.
                None if settings.keys().eq([FUNCTIONS])
                    && self.settings.get(FUNCTIONS) == Some(&settings[FUNCTIONS]) =>
                {
                    None
                }
                None => self.change(settings).err().map(|error| error.to_string()),
            };
            self.send(link, ToNode::Changed { number, refused });
        }
        // Every change stores all settings again. Only further changes wait here, and no failover does.
        let bytes = self.settings.bytes();
        if self.options.limits_settings_rate
            && self.output.is_topology_change()
            && bytes > SMALL_SETTINGS_BYTES_MAX
        {
            self.settings_due_ms = now_ms + bytes as u64 / SETTINGS_BYTES_PER_MS;
        }
    }

    /// Undoes each CONFIG SET from before the start of this process, if the setting is explicit in the NameNode's options.
    fn restore_explicit_settings(&mut self) {
        if self.are_decisions_paused() {
            return;
        }
        let is_outdated = |name: &&String| {
            self.settings.get(name).is_some_and(|value| value != DEFAULT)
                && !self.settings.is_set_after(name, self.options.start_version)
        };
        let outdated = self.options.explicit_settings.iter().filter(is_outdated);
        let undone: BTreeMap<_, _> =
            outdated.map(|name| (name.clone(), DEFAULT.to_owned())).collect();
        if !undone.is_empty() {
            // This fails only if the settings are at their size limit. The stored values then stay.
            let _ = self.change(undone);
        }
    }

    /// Makes every node return to the users of its own settings.
    pub(super) fn reset_users_requested(&mut self, request: RequestId) {
        let result = match self.pause_reason() {
            Some(reason) => Err(AdminError::DecisionsPaused(reason)),
            None if self.are_decisions_paused() => {
                let reason = "the NameNode has just started; try again in some seconds";
                Err(AdminError::DecisionsPaused(reason.to_owned()))
            }
            None => self.change(
                [ACL, ACL_WATCHERS].map(|name| (name.to_owned(), DEFAULT.to_owned())).into(),
            ),
        };
        self.then(Effect::AdminReply { request, answer: AdminReply::ResetUsers(result) });
    }

    fn change(&mut self, settings: BTreeMap<String, String>) -> Result<(), AdminError> {
        let text: Vec<_> = settings
            .iter()
            .map(|(name, value)| match is_sensitive(name) {
                true => name.clone(),
                false => format!("{name} = {value:?}"),
            })
            .collect();
        let before = self.policy();
        settings.iter().try_for_each(|(name, value)| before.with(name, value).map(drop))?;
        self.settings.set(settings, self.version + 1)?;
        self.publish_settings();
        // Each new address of a client changes that setting, which is no news to an operator.
        if text != [SENTINEL_CLIENTS] {
            self.log_info(format!("cluster settings changed: {}", text.join(", ")));
        }
        if self.policy().replicas != before.replicas {
            self.replan();
        }
        Ok(())
    }

    /// Returns a warning for each setting of eviction or durability that differs between the running members.
    pub(super) fn settings_warnings(&self) -> Vec<String> {
        let mut nodes = BTreeMap::<&str, BTreeMap<&str, Vec<&str>>>::new();
        for (id, member) in self.members.iter().filter(|(_, member)| member.link.is_some()) {
            for (name, value) in &member.load.settings {
                nodes.entry(name).or_default().entry(value).or_default().push(id.as_str());
            }
        }
        let warning = |(name, by_value): (&str, BTreeMap<&str, Vec<&str>>)| {
            let mut groups = Vec::from_iter(by_value);
            groups.sort_by_key(|(_, ids)| ids.len());
            let (common, majority) = groups.pop().filter(|_| !groups.is_empty())?;
            let rare = groups.iter().map(|(value, ids)| format!("{value} on {}", ids.join(", ")));
            let majority = match majority.len() {
                ..=LISTED_MAJORITY_MAX => majority.join(", "),
                count => format!("the other {count} nodes"),
            };
            Some(format!(
                "{name} is {}, but {common} on {majority}; run CONFIG SET, and put the same value into the file or flags of every node",
                Vec::from_iter(rare).join(" and ")
            ))
        };
        nodes.into_iter().filter_map(warning).collect()
    }

    /// Adopts the settings that the nodes have reported in a rebuild (R10). All settings count as decided now,
    /// so that every node applies the same ones.
    pub(super) fn recover_settings(&mut self, reported: &Settings) {
        self.settings.learn(reported);
        self.keep_hidden_keys_of_closed_database();
        if !self.settings.is_empty() {
            self.settings.decide_anew(self.version + 1);
            self.publish_settings();
        }
    }
}
