//! Decides whether a node's `aclfile` and `requirepass` change the users of the cluster (docs/internals/configuration.md#settings).
//!
//! A start loads the credentials that the cluster has never seen, and no others. But a start never removes the password of the user
//! `default`, and a node with `requirepass` never starts without a password.

use annulet_cluster::settings::{ACL, DEFAULT, SEEN_CREDENTIALS, Settings};
use annulet_commands::Users;

use super::settings::ConfigChange;
use crate::node::Node;
use crate::state::acl;

/// The largest number of fingerprints that the cluster remembers.
const FINGERPRINTS_MAX: usize = 4096;

/// Builds a change of the cluster's settings that adds to the fingerprints of the credentials that the cluster has seen.
///
/// It must be created before the users are read from which new ones are derived. The NameNode then notices every concurrent change.
pub(crate) struct CredentialsChange {
    /// The fingerprints, the oldest first.
    seen: Vec<u64>,
    change: ConfigChange,
}

impl CredentialsChange {
    pub(crate) fn new(node: &Node) -> Self {
        let view = node.topology.view();
        Self::of(view.settings(), view.version())
    }

    fn of(settings: &Settings, base_version: u64) -> Self {
        let words = settings.get(SEEN_CREDENTIALS).unwrap_or_default().split(' ');
        let seen = words.filter_map(|word| u64::from_str_radix(word, 16).ok()).collect();
        Self { seen, change: ConfigChange { base_version, ..ConfigChange::default() } }
    }

    /// Returns the change for a node that has just started. It is empty if the cluster has seen the node's credentials.
    pub(crate) fn at_start(node: &Node) -> ConfigChange {
        let view = node.topology.view();
        let config = &node.settings.initial;
        let own = &node.acl.configured;
        let mut change = Self::of(view.settings(), view.version());
        let stored = view.settings().get(ACL);
        let current = match stored {
            None | Some(DEFAULT) => own.without_stored_default(),
            Some(_) => Users::clone(&node.acl.users()),
        };
        let is_open =
            |users: &Users| users.is_default_stored() && users.default_user().needs_no_password();
        let mut users = None;
        if config.aclfile.is_some() && change.insert(own.fingerprint()) {
            // After `annulet reset-users`, other nodes may require a password that the cluster does not store.
            let removes_password = is_open(own) && stored.is_some() && !is_open(&current);
            let file = if removes_password { own.without_stored_default() } else { own.clone() };
            // An empty file, such as one that is added for ACL SAVE, must not delete the users.
            users = file.stored().next().map(|_| current.replaced_by(&file));
        }
        // A line for `default` in the ACL file wins over `requirepass`.
        if let Some(password) = config.requirepass.as_ref().filter(|_| !own.is_default_stored()) {
            let password = Some(password.reveal().as_bytes());
            // The complement tells the password from an ACL file that has only this user.
            let is_new = change.insert(!Users::new(password).with_stored_default().fingerprint());
            if is_new || is_open(&current) {
                users = Some(users.as_ref().unwrap_or(&current).with_default_password(password));
            }
        }
        change.finish(users.as_ref())
    }

    /// Adds a fingerprint, and returns whether the cluster has never seen it.
    pub(crate) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.seen.contains(&fingerprint) {
            return false;
        }
        if self.seen.len() >= FINGERPRINTS_MAX {
            // The oldest ones stay, because ACL SAVE on one node leaves the first file on all other nodes.
            self.seen.remove(FINGERPRINTS_MAX / 2);
        }
        self.seen.push(fingerprint);
        let words = Vec::from_iter(self.seen.iter().map(|it| format!("{it:x}")));
        self.change.values.insert(SEEN_CREDENTIALS.to_owned(), words.join(" "));
        true
    }

    /// Returns the change. With `users`, it also replaces the users of the cluster.
    pub(crate) fn finish(mut self, users: Option<&Users>) -> ConfigChange {
        self.change.values.extend(users.map(acl::to_settings).unwrap_or_default());
        self.change
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprints_are_bounded_and_keep_the_first_and_the_latest() {
        let last = FINGERPRINTS_MAX as u64;
        let mut change = CredentialsChange::of(&Settings::default(), 0);
        change.seen.extend(0..last);
        assert!(change.insert(last));
        let mut settings = Settings::default();
        settings.set(change.finish(None).values, 1).unwrap();
        let mut change = CredentialsChange::of(&settings, 1);
        assert_eq!(change.seen.len(), FINGERPRINTS_MAX);
        assert!(!change.insert(0) && !change.insert(last));
    }
}
