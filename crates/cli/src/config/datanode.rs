//! Loads the settings of a DataNode, which may also come from a `redis.conf` and from flags with Redis's names.

use std::path::Path;

use annulet_datanode::Config;
use annulet_namenode::Config as NameNodeConfig;
use annulet_net::settings::SettingsTable;

use super::persistence::{RedisPersistence, has_dev_data, has_node_data};
use super::redis_conf::{self, RedisConf};
use super::{ConfigSource, apply_environment, given_flags, parse_toml, read_file};
use crate::args::NodeSettingsArgs;
use crate::error::{CliError, CliResult};
use crate::{logging, secret};

/// The settings of `annulet datanode` or `annulet dev`.
#[derive(Debug)]
pub(crate) struct DataNodeSettings {
    pub(crate) config: Config,
    /// The settings of a NameNode in the same process. It gets those keys and flags that a DataNode does not have.
    pub(crate) namenode: Option<NameNodeConfig>,
    /// Warnings about settings and files that have no effect.
    pub(super) notes: Vec<String>,
    /// The level that Redis's directive `loglevel` asks for, as `--log-level` names it.
    pub(super) log_level: Option<&'static str>,
}

/// Reads the defaults, the file, the environment and the flags, in this order.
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
    Ok(settings)
}

pub(super) fn load_from(
    args: &NodeSettingsArgs,
    variables: &[(String, String)],
    flags: &[(&str, Option<String>)],
    has_namenode: bool,
) -> Result<DataNodeSettings, String> {
    let namenode = has_namenode.then(NameNodeConfig::default);
    let mut settings = DataNodeSettings {
        config: Config::default(),
        namenode,
        notes: Vec::new(),
        log_level: None,
    };
    let mut redis = RedisConf::default();
    if let Some(path) = &args.config {
        let content = read_file(path)?;
        if redis_conf::is_redis_format(path, &content) {
            redis.apply_file(path, &content, args.dir.as_deref(), &mut settings)?;
        } else {
            let name = path.display().to_string();
            settings.apply(ConfigSource::File(&name), parse_toml(&name, &content)?)?;
        }
    }

    apply_environment(&mut settings.config, "DATANODE", variables)?;
    if let Some(namenode) = &mut settings.namenode {
        apply_environment(namenode, "NAMENODE", variables)?;
    }

    redis.apply_flags(args, given_flags(&[flags, &args.directives()].concat()), &mut settings)?;
    settings.choose_data_dir(args.dir.as_deref(), &redis.persistence);
    redis.finish(&mut settings)?;
    settings.check_layout()?;
    settings.notes.extend(redis.persistence.unloaded_files(settings.config.data_dir.as_deref()));
    Ok(settings)
}

impl DataNodeSettings {
    /// Starts logging, and logs what has no effect. `flag` is the value of `--log-level`, which wins over `loglevel`.
    ///
    /// # Errors
    /// When `flag` is not valid.
    pub(crate) fn start_logging(&self, flag: Option<&str>) -> CliResult {
        logging::start(flag.or(self.log_level))?;
        self.notes.iter().for_each(|note| tracing::warn!("{note}"));
        Ok(())
    }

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

    /// Chooses the data directory. `dir_flag` is the value of `--dir`.
    fn choose_data_dir(&mut self, dir_flag: Option<&Path>, persistence: &RedisPersistence) {
        // `save` and `appendonly` decide only about `dir`. The setting `data_dir` always turns persistence on.
        if self.config.data_dir.is_some() && persistence.is_off() {
            self.notes.push(
                "`save` and `appendonly` are off, but `data-dir` is set, so keys are kept on disk."
                    .to_owned(),
            );
        }
        self.config.data_dir = match self.config.data_dir.take() {
            Some(directory) => Some(dir_flag.map_or(directory, Path::to_owned)),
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
    }
}
