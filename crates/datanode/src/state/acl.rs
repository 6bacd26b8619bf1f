//! The users as this node knows them: those that the cluster stores, or else those of its own settings.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use annulet_cluster::settings::{
    ACL, ACL_RECOVERED, ACL_WATCHERS, DEFAULT, Settings, watcher_line,
};
use annulet_commands::{AclLog, CommandTable, Denial, DenialContext, Session, Users};
use annulet_net::text_file::{self, TextKind};
use annulet_net::{clock, fs};
use annulet_resp::OwnedArgs;
use arc_swap::ArcSwap;

use super::clients::Clients;
use crate::config::{Config, ConfigError};

/// The users and the ACL log of a node.
pub(crate) struct Acl {
    /// The users of `requirepass` and `aclfile`.
    pub(crate) configured: Users,
    users: ArcSwap<Users>,
    /// Rises after each change of `users`. It is 0 until the NameNode has told the cluster's users.
    generation: AtomicU32,
    /// The users of earlier generations may have been outdated: those of the settings, of a stale store, or of a node that was
    /// declared dead. `generation` publishes it.
    first_trusted_generation: AtomicU32,
    /// Whether the node was declared dead since it has last got the users. A change of them has not waited for it then.
    pub(crate) may_be_outdated: AtomicBool,
    pub(crate) log: AclLog,
    /// Held by a client that changes users, so that the clients of one node do not conflict with each other.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
}

impl Default for Acl {
    fn default() -> Self {
        Self::new(Users::new(None))
    }
}

impl Acl {
    pub(crate) fn new(configured: Users) -> Self {
        let users = ArcSwap::from_pointee(configured.clone());
        Self {
            configured,
            users,
            generation: 0.into(),
            first_trusted_generation: 1.into(),
            may_be_outdated: false.into(),
            log: AclLog::default(),
            change_lock: Default::default(),
        }
    }

    /// Creates the users of `requirepass` and `aclfile`.
    pub(crate) fn load(config: &Config) -> Result<Self, ConfigError> {
        let users = Users::new(config.requirepass.as_ref().map(|it| it.reveal().as_bytes()));
        match &config.aclfile {
            Some(path) => Ok(Self::new(users.replaced_by(&read_file(path)?))),
            None => Ok(Self::new(users)),
        }
    }

    /// Uses the users that an earlier process of this node has known, until the NameNode tells the current ones.
    pub(crate) fn recall(&self, encoded: &str) {
        let known = self.configured.decode(&CommandTable, encoded, self.configured.default_user());
        // A start with a password gives that password to a cluster that has none.
        let is_open = |users: &Users| users.default_user().needs_no_password();
        if !is_open(&known) || is_open(&self.configured) {
            self.users.store(Arc::new(known));
        }
    }

    /// Returns whether every client may run every command without a password.
    pub(crate) fn is_open(&self) -> bool {
        let users = self.users();
        users.default_user().needs_no_password() && users.default_user().is_unrestricted()
    }

    pub(crate) fn users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    /// Returns the number of changes. [`Self::users`] is at least as new afterwards.
    #[inline]
    pub(crate) fn generation(&self) -> u32 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns whether the cluster may have other users than this node knows: it is loading its data directory, and has not registered.
    pub(crate) fn is_provisional(&self) -> bool {
        self.generation() == 0
    }

    /// Returns whether a client that has authenticated in this generation may have done so against outdated users.
    pub(crate) fn was_outdated(&self, generation: u32) -> bool {
        generation < self.first_trusted_generation.load(Ordering::Relaxed)
    }

    /// Adds a refused request of a client to the ACL log.
    pub(crate) fn log_denial(&self, denial: Denial, context: DenialContext, session: &Session) {
        let now_micros = clock::unix_micros();
        self.log.add(
            denial,
            context,
            session.user.name().as_bytes(),
            session.snapshot(now_micros),
            now_micros / 1000,
        );
    }
}

/// Adopts the users in the cluster's settings, and wakes the connections so that they do too. One call runs at a time.
pub(crate) fn apply(acl: &Acl, settings: &Settings, clients: &Clients) {
    let version = settings.version_of(ACL);
    let may_be_outdated = acl.may_be_outdated.swap(false, Ordering::Relaxed);
    if version == acl.users().version && !acl.is_provisional() {
        return;
    }
    let mut users = match settings.get(ACL).filter(|text| *text != DEFAULT) {
        Some(text) => acl.users().decode(&CommandTable, text, acl.configured.default_user()),
        None => acl.configured.clone(),
    };
    users.version = version;
    if may_be_outdated || settings.version_of(ACL_RECOVERED) > acl.users().version {
        acl.first_trusted_generation.store(acl.generation() + 1, Ordering::Relaxed);
    }
    acl.users.store(Arc::new(users));
    acl.generation.fetch_add(1, Ordering::Release);
    clients.wake_all();
}

/// Logs a warning if the cluster's users differ from those with which the node was started.
pub(crate) fn warn_if_overridden(acl: &Acl, config: &Config) {
    let users = acl.users();
    let lines = |users: &Users| users.iter().map(|it| it.describe()).collect::<Vec<_>>();
    if config.aclfile.is_some() && lines(&users) != lines(&acl.configured) {
        tracing::warn!(
            "the cluster has later users than aclfile, and they count; ACL LOAD replaces them"
        );
    } else if config.requirepass.is_some()
        && users.default_user().password_hashes() != acl.configured.default_user().password_hashes()
    {
        tracing::warn!(
            "the cluster has another password than requirepass, and it counts; CONFIG SET requirepass replaces it"
        );
    }
}

/// Returns the cluster settings that store `users`.
pub(crate) fn to_settings(users: &Users) -> BTreeMap<String, String> {
    let request = OwnedArgs::from_iter(["CLUSTER", "SLOTS"]);
    let spec = annulet_commands::resolve(request.as_args()).expect("the table has this command");
    let watchers = users
        .stored()
        .filter(|it| it.is_enabled() && it.check(&CommandTable, spec, request.as_args()).is_ok());
    let lines = watchers
        .flat_map(|it| it.password_hashes().iter().map(|hash| watcher_line(it.name(), hash)));
    BTreeMap::from([(ACL.to_owned(), users.encode()), (ACL_WATCHERS.to_owned(), lines.collect())])
}

/// Returns the users of an ACL file. Blocks.
pub(crate) fn read_file(path: &Path) -> Result<Users, ConfigError> {
    let text = text_file::read(path, TextKind::Settings).map_err(|error| {
        ConfigError::UnreadableAclFile { path: path.to_owned(), reason: error.to_string() }
    })?;
    Users::parse_file(&CommandTable, text.as_bytes())
        .map_err(|line| ConfigError::InvalidAclFile { path: path.to_owned(), line })
}

/// ACL SAVE has failed to write the file.
#[derive(Debug, thiserror::Error)]
#[error("cannot write the ACL file {path:?}: {error}")]
pub(crate) struct AclSaveError {
    path: std::path::PathBuf,
    error: std::io::Error,
}

/// Replaces an ACL file atomically, with one that only its owner can read. Returns the fingerprint of the new file. Blocks.
pub(crate) fn write_file(users: &Users, path: &Path) -> Result<u64, AclSaveError> {
    let text: String = users.iter().map(|user| user.describe() + "\n").collect();
    // Several nodes may share the file.
    let temporary = path.with_added_extension(format!("{:x}.tmp", annulet_net::random::u64()));
    replace_file(path, &temporary, &text).map(|()| users.with_stored_default().fingerprint())
}

/// Replaces a file atomically and durably, with one that only its owner can read. Blocks.
pub(crate) fn replace_file(path: &Path, temporary: &Path, text: &str) -> Result<(), AclSaveError> {
    let write = || {
        let file = fs::File::create(temporary)?;
        file.write_at(text.as_bytes(), 0)?;
        file.sync()?;
        fs::rename(temporary, path)?;
        fs::sync_directory(&path.with_file_name("."))
    };
    write().map_err(|error| {
        let _ = fs::remove(temporary);
        AclSaveError { path: path.to_owned(), error }
    })
}

#[cfg(test)]
mod tests {
    use annulet_cluster::access::ClusterAccess;
    use annulet_cluster::settings::SEEN_CREDENTIALS;

    use super::*;

    fn users(file: &str) -> Users {
        Users::parse_file(&CommandTable, file.as_bytes()).unwrap()
    }

    fn access(values: BTreeMap<String, String>) -> ClusterAccess {
        let mut settings = Settings::default();
        settings.set(values, 1).unwrap();
        ClusterAccess::of(&settings)
    }

    #[test]
    fn the_namenode_reads_from_the_stored_users_whether_the_cluster_has_a_password() {
        for (file, is_open, passwords) in [
            ("", true, 0),
            ("user default on nopass allkeys allchannels allcommands", true, 0),
            ("user app on >a >b ~* &* +@all", true, 2),
            ("user default on >a ~* &* +@all", false, 1),
            ("user default on nopass ~* &* +@all -keys", true, 0),
            ("user default on nopass ~* &* +@all -keys\nuser app on >a ~* +get", false, 0),
            ("user default off nopass ~* &* +@all\nuser nopass on >a ~* &* +@all", false, 1),
            ("user default on >a ~a* &* +@all\nuser app off >a ~* &* +@all", false, 0),
            ("user default on nopass (~* &* +@all) (~a +get)\nuser app on >a", false, 0),
        ] {
            let access = access(to_settings(&users(file)));
            assert_eq!(
                (access.is_open, access.password_hashes.len()),
                (is_open, passwords),
                "{file}"
            );
        }
        // After `annulet reset-users`, the nodes return to the passwords of their own settings.
        let reset = [(ACL, DEFAULT), (SEEN_CREDENTIALS, "1f")];
        assert!(!access(reset.map(|(name, value)| (name.into(), value.into())).into()).is_open);
    }

    #[test]
    fn the_recalled_users_replace_the_password_of_the_settings_and_do_not_remove_it() {
        for (known, accepted) in [(Some(b"new".as_slice()), b"new"), (None, b"old")] {
            let acl = Acl::new(Users::new(Some(b"old")));
            acl.recall(&Users::new(None).with_default_password(known).encode());
            for password in [b"old", b"new"] {
                assert_eq!(acl.users().default_user().accepts(password), password == accepted);
            }
        }
    }
}
