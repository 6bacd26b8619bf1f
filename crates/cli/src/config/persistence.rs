//! Derives the data directory from Redis's `dir`, `save` and `appendonly`, and finds files that Redis has left there.

use std::path::{Path, PathBuf};

/// What a `redis.conf` and the flags with Redis's names say about persistence. `None` stands for a value that is not given.
pub(super) struct RedisPersistence {
    pub(super) has_redis_conf: bool,
    pub(super) dir: Option<PathBuf>,
    pub(super) appendonly: Option<bool>,
    /// Whether `save` has any save points.
    pub(super) save: Option<bool>,
    /// The names of Redis's own files in the directory.
    pub(super) rdb_file: String,
    pub(super) aof_directory: String,
    pub(super) aof_file: String,
}

impl Default for RedisPersistence {
    fn default() -> Self {
        Self {
            has_redis_conf: false,
            dir: None,
            appendonly: None,
            save: None,
            rdb_file: "dump.rdb".to_owned(),
            aof_directory: "appendonlydir".to_owned(),
            aof_file: "appendonly.aof".to_owned(),
        }
    }
}

impl RedisPersistence {
    /// Returns whether both `save` and `appendonly` are off. In Redis, `save` is on by default, and `appendonly` is off.
    pub(super) fn is_off(&self) -> bool {
        self.save == Some(false) && self.appendonly != Some(true)
    }

    /// Returns the data directory; `None` if keys are kept in memory only. As in Redis, the default is the working directory.
    pub(super) fn data_dir(&self) -> Option<PathBuf> {
        let is_requested = self.appendonly == Some(true) || self.save == Some(true);
        self.dir.clone().or_else(|| is_requested.then(|| ".".into())).filter(|_| !self.is_off())
    }

    /// Returns a warning for each file with keys that the node does not load, in `dir` or in `data_dir`.
    pub(super) fn unloaded_files(&self, data_dir: Option<&Path>) -> Vec<String> {
        let dir = self.dir.as_deref().or(self.has_redis_conf.then_some(Path::new(".")));
        let mut directories: Vec<_> = dir.into_iter().chain(data_dir).collect();
        directories.dedup();
        let existing = |name: &String| -> Vec<_> {
            let paths = directories.iter().map(|directory| directory.join(name));
            paths.filter(|path| path.exists()).map(|path| path.display().to_string()).collect()
        };
        let snapshots = existing(&self.rdb_file).into_iter().map(|path| {
            format!(
                "{path} is NOT loaded at the start. To load its keys, run \"annulet restore {path} --node HOST:PORT\". Then move the file away."
            )
        });
        let logs = [&self.aof_directory, &self.aof_file].into_iter().flat_map(existing).map(|path| {
            format!(
                "{path} is NOT loaded at the start, and may be newer than an RDB file. To load its keys, run \"annulet restore {path} --node HOST:PORT\". Then move it away."
            )
        });
        let is_unused =
            |dir: &&Path| dir.canonicalize().ok() != data_dir.and_then(|it| it.canonicalize().ok());
        let own = dir.filter(|dir| has_node_data(dir) || has_dev_data(dir)).filter(is_unused).map(|dir| {
            format!("{} has data of annulet, which is NOT loaded. To load it, name that directory with --data-dir.", dir.display())
        });
        snapshots.chain(logs).chain(own).collect()
    }
}

/// Returns whether `annulet datanode` has used this directory.
pub(super) fn has_node_data(directory: &Path) -> bool {
    directory.join("identity").is_file()
}

/// Returns whether `annulet dev` has used this directory.
pub(super) fn has_dev_data(directory: &Path) -> bool {
    has_node_data(&directory.join("node-1"))
}

/// Returns whether the arguments of `save` turn snapshots on.
pub(super) fn has_save_points(arguments: &[String]) -> Result<bool, &'static str> {
    let words: Vec<_> = arguments.iter().flat_map(|argument| argument.split_whitespace()).collect();
    match words.len() % 2 == 0 && words.iter().all(|word| word.parse::<u64>().is_ok()) {
        true => Ok(!words.is_empty()),
        false => Err("expected pairs of seconds and changes, or \"\" for none"),
    }
}
