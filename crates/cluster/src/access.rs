//! Tells the NameNode and the dashboard whether the cluster has a password.

use serde::{Deserialize, Serialize};

use crate::settings::{ACL, SEEN_CREDENTIALS, Settings};

/// The end of the line of a user who may run all commands on all keys and channels.
const ALL_PERMISSIONS: &str = " ~* &* +@all";

/// Who has unrestricted access to the keys, according to the users that the cluster stores.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAccess {
    /// Whether no password guards the keys: any client may run every command, or any client gets in and no user has a password.
    pub is_open: bool,
    /// The SHA-256, in hexadecimal, of each password of the enabled users who may run every command.
    pub password_hashes: Vec<String>,
}

impl ClusterAccess {
    /// Reads the setting [`ACL`], whose lines are `INCARNATION user NAME RULE...` with the rules of ACL LIST.
    pub fn of(settings: &Settings) -> Self {
        // Without a stored user `default`, each node uses its own settings. Those have a password only if a node has reported credentials.
        let is_open = settings.get(SEEN_CREDENTIALS).is_none();
        let mut access = Self { is_open, password_hashes: Vec::new() };
        let users = settings.get(ACL).unwrap_or_default();
        let has_password =
            users.lines().any(|line| line.split(' ').skip(3).any(|word| word.starts_with('#')));
        for line in users.lines() {
            let mut words = line.split(' ').skip(2);
            let name = words.next();
            let is_enabled = words.next() == Some("on");
            let is_unrestricted = is_enabled && line.ends_with(ALL_PERMISSIONS);
            if name == Some("default") {
                let admits_all = is_enabled && words.clone().next() == Some("nopass");
                access.is_open = admits_all && (is_unrestricted || !has_password);
            }
            if is_unrestricted {
                let hashes = words.filter_map(|word| word.strip_prefix('#'));
                access.password_hashes.extend(hashes.map(str::to_owned));
            }
        }
        access
    }
}
