//! Loads the settings of a DataNode, which may also come from a `redis.conf` and from flags with Redis's names.

use annulet_datanode::Config;
use annulet_namenode::Config as NameNodeConfig;
use annulet_net::settings::SettingsTable;

use super::persistence::{RedisPersistence, has_dev_data, has_node_data, has_save_points};
use super::redis_conf::{self, RedisConf};
use super::{ConfigSource, apply_environment, given_flags, parse_toml, read_file};
use crate::args::NodeSettingsArgs;
use crate::error::{CliError, CliResult};
use crate::secret;

/// The settings of `annulet datanode` or `annulet dev`.
#[derive(Debug)]
pub(crate) struct DataNodeSettings {
    pub(crate) config: Config,
    /// The settings of a NameNode in the same process. It gets those keys and flags that a DataNode does not have.
    pub(crate) namenode: Option<NameNodeConfig>,
    /// Warnings about settings and files that have no effect.
    pub(super) notes: Vec<String>,
}

/// Reads the defaults, the file, the environment and the flags, in this order, and logs what has no effect.
/// `flags` has the other flags, by the names of their settings. `has_namenode` says whether the process runs a NameNode too.
///
/// # Errors
/// For an unreadable file, an unknown key, an invalid value, or a directive of Redis that cannot be ignored safely.
pub(crate) fn load_datanode(
    args: &NodeSettingsArgs,
    flags: &[(&str, Option<String>)],
    has_namenode: bool,
) -> CliResult<DataNodeSettings> {
    let variables: Vec<_> = std::env::vars().collect();
    let mut settings = load_from(args, &variables, flags, has_namenode).map_err(CliError::Usage)?;
    settings.config.secret = secret::load(args.secret_file.as_deref())?;
    settings.notes.extend(missing_secret_note(&settings.config).map(str::to_owned));
    for note in &settings.notes {
        tracing::warn!("{note}");
    }
    Ok(settings)
}

/// Returns a warning if clients have to log in, but the ports between the nodes are open to every local process.
pub(super) fn missing_secret_note(config: &Config) -> Option<&'static str> {
    // Without a secret of its own, a node derives one from `requirepass`.
    let has_secret =
        config.secret.is_some() || config.secret_file.is_some() || config.requirepass.is_some();
    (config.aclfile.is_some() && !has_secret).then_some(
        "`aclfile` protects only the client ports. Without a cluster secret, every user of this machine can read and delete all keys. Set --secret-file (docs/users.md).",
    )
}

pub(super) fn load_from(
    args: &NodeSettingsArgs,
    variables: &[(String, String)],
    flags: &[(&str, Option<String>)],
    has_namenode: bool,
) -> Result<DataNodeSettings, String> {
    let namenode = has_namenode.then(NameNodeConfig::default);
    let mut settings = DataNodeSettings { config: Config::default(), namenode, notes: Vec::new() };
    let mut persistence = RedisPersistence::default();
    let mut redis_conf = None;
    if let Some(path) = &args.config {
        let content = read_file(path)?;
        if redis_conf::is_redis_format(path, &content) {
            redis_conf = Some(RedisConf::apply(
                path,
                &content,
                args.dir.as_deref(),
                &mut settings,
                &mut persistence,
            )?);
        } else {
            let name = path.display().to_string();
            settings.apply(ConfigSource::File(&name), parse_toml(&name, &content)?)?;
        }
    }

    apply_environment(&mut settings.config, "DATANODE", variables)?;
    if let Some(namenode) = &mut settings.namenode {
        apply_environment(namenode, "NAMENODE", variables)?;
    }

    let flags = [flags, &args.tls.settings(), &[("listen", args.listen.clone())]].concat();
    settings.apply(ConfigSource::Flags, given_flags(&flags))?;
    settings.apply_address_flags(args)?;
    settings.apply_persistence_flags(args, &mut persistence)?;

    if let Some(redis_conf) = redis_conf {
        redis_conf.finish(&mut settings)?;
    } else if persistence.data_dir().is_some()
        && settings.config.maxmemory_policy == Config::default().maxmemory_policy
        && flags.iter().all(|(name, _)| *name != "maxmemory-policy")
    {
        // A user of Redis's flags for persistence may expect Redis's policy too.
        let note = "a full node evicts keys from sharded databases. To keep all keys, add --maxmemory-policy noeviction.";
        settings.notes.push(note.to_owned());
    }
    settings.check_layout()?;
    settings.notes.extend(persistence.unloaded_files(settings.config.data_dir.as_deref()));
    Ok(settings)
}

impl DataNodeSettings {
    /// Returns whether the key goes to a NameNode in this process.
    pub(super) fn is_for_namenode(&self, key: &str) -> bool {
        self.namenode.is_some()
            && Config::setting(key).is_none()
            && NameNodeConfig::setting(key).is_some()
    }

    /// Parses keys and values of a source.
    pub(super) fn apply(
        &mut self,
        source: ConfigSource<'_>,
        values: Vec<(String, String)>,
    ) -> Result<(), String> {
        let (for_namenode, own) =
            values.into_iter().partition(|(key, _)| self.is_for_namenode(key));
        if let Some(namenode) = &mut self.namenode {
            source.apply(namenode, for_namenode)?;
        }
        source.apply(&mut self.config, own)
    }

    /// Refuses a data directory of the other command. `dev` has a folder for each node, so neither finds the keys of the other.
    fn check_layout(&self) -> Result<(), String> {
        let Some(directory) = &self.config.data_dir else { return Ok(()) };
        let other =
            match (self.namenode.is_some(), has_dev_data(directory), has_node_data(directory)) {
                (true, false, true) => "datanode",
                (false, true, false) => "dev",
                _ => return Ok(()),
            };
        Err(format!(
            "{} has the data of \"annulet {other}\"; choose another directory, and move the keys with \"annulet backup\" and \"annulet restore\"",
            directory.display()
        ))
    }

    /// Lets `--bind` and `--port` each replace their part of `listen`.
    fn apply_address_flags(&mut self, args: &NodeSettingsArgs) -> Result<(), String> {
        // The node reports an address without a port.
        let Some((host, port)) = self.config.listen.rsplit_once(':') else { return Ok(()) };
        let host = match &args.bind {
            Some(words) => redis_conf::bind_host(words, &mut self.notes)
                .map_err(|it| format!("--bind: {it}"))?,
            None => host.to_owned(),
        };
        let port = args.port.map_or(port.to_owned(), |port| port.to_string());
        self.config.listen = format!("{host}:{port}");
        Ok(())
    }

    /// Applies `--dir`, `--save` and `--appendonly`, and chooses the data directory.
    fn apply_persistence_flags(
        &mut self,
        args: &NodeSettingsArgs,
        persistence: &mut RedisPersistence,
    ) -> Result<(), String> {
        let save = args.save.as_deref().map(has_save_points).transpose();
        persistence.save = save.map_err(|reason| format!("--save: {reason}"))?.or(persistence.save);
        persistence.appendonly = args.appendonly.or(persistence.appendonly);
        persistence.dir = args.dir.clone().or(persistence.dir.take());
        // `save` and `appendonly` decide only about `dir`. The setting `data_dir` always turns persistence on.
        if self.config.data_dir.is_some() && persistence.is_off() {
            self.notes.push(
                "`save` and `appendonly` are off, but `data-dir` is set, so keys are kept on disk."
                    .to_owned(),
            );
        }
        self.config.data_dir = match self.config.data_dir.take() {
            Some(directory) => Some(args.dir.clone().unwrap_or(directory)),
            None => persistence.data_dir(),
        };
        match (&persistence.dir, &self.config.data_dir) {
            (Some(dir), Some(used)) if dir != used => {
                self.notes.push(format!(
                    "`data-dir` overrides `dir`, so keys are kept in {}.",
                    used.display()
                ));
            }
            (Some(dir), Some(_)) if !dir.exists() => {
                self.notes.push(format!(
                    "{} does not exist, so it is created and has no keys.",
                    dir.display()
                ));
            }
            _ => {}
        }
        Ok(())
    }
}
