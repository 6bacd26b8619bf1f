//! The installed etcd: its version, and the flags and variables that it gets.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::child::ChildCommand;
use crate::error::{CliError, CliResult};

/// The beginning of a variable that etcd gets with `ETCD_` in its place, as in `ANNULET_ETCD__LOG_LEVEL=info`.
const VARIABLE_PREFIX: &str = "ANNULET_ETCD__";

/// The flags for which such a variable can give another value.
const DEFAULT_FLAGS: [(&str, &str); 6] = [
    // A takeover waits for etcd's election, and then for the old NameNode's lease, which etcd prolongs by one election timeout.
    ("heartbeat-interval", "40"),
    ("election-timeout", "400"),
    // A member that was cut off or stalled causes no election when it returns.
    ("pre-vote", "true"),
    // etcd keeps this many changes in memory.
    ("snapshot-count", "1000"),
    ("logger", "zap"),
    ("log-level", "error"),
];

/// The first version that has learners.
const VERSION_MIN: EtcdVersion = EtcdVersion([3, 4, 0]);
/// The first version without `experimental` in the names of its flags. 3.7 has removed the former names.
const PLAIN_FLAGS_VERSION: EtcdVersion = EtcdVersion([3, 6, 0]);
/// The first version of 3.6 that restarts after a member was replaced (etcd's issue 20340).
const FIXED_3_6_VERSION: EtcdVersion = EtcdVersion([3, 6, 4]);

/// The major, minor and patch number of an etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EtcdVersion([u32; 3]);

impl EtcdVersion {
    /// Reads a version such as `3.5.16` or `3.6.0-rc.5`.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.trim().split(['.', '-', '+']).map(|it| it.parse().ok());
        Some(Self([numbers.next()??, numbers.next()??, numbers.next()??]))
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// An etcd that is recent enough.
pub(super) struct EtcdProgram {
    path: PathBuf,
    version: EtcdVersion,
}

impl EtcdProgram {
    /// Finds etcd on the PATH, and asks for its version. Blocks.
    ///
    /// # Errors
    /// When it is missing, does not run, or is too old.
    pub(super) fn find() -> CliResult<Self> {
        let unusable = |reason: &str| {
            CliError::Usage(format!(
                "{reason}; install etcd 3.4 or later: \"apt-get install etcd-server\" on Debian 12, Ubuntu 24.04 and later, and otherwise a release from etcd.io"
            ))
        };
        let is_program = |path: &PathBuf| {
            path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        };
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::split_paths(&folders).map(|it| it.join("etcd")).find(is_program);
        let path = path.ok_or_else(|| unusable("the program etcd is not on the PATH"))?;
        let mut command = Command::new(&path);
        command.arg("--version").env_clear().envs(base_variables()).stdin(Stdio::null());
        let output = command.output();
        let output =
            output.map_err(|it| unusable(&format!("cannot run {}: {it}", path.display())))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let version =
            text.lines().find_map(|it| EtcdVersion::parse(it.strip_prefix("etcd Version:")?));
        let version = version
            .ok_or_else(|| unusable(&format!("{} --version prints no version", path.display())))?;
        if version < VERSION_MIN {
            return Err(unusable(&format!(
                "{} has version {version}, which is too old",
                path.display()
            )));
        }
        if (PLAIN_FLAGS_VERSION..FIXED_3_6_VERSION).contains(&version) {
            tracing::warn!(
                "etcd {version} may fail to restart after a machine was replaced; install version {FIXED_3_6_VERSION} or later"
            );
        }
        Ok(Self { path, version })
    }

    /// Checks that this etcd can join the etcd on `host`, which has reported the version of its cluster.
    ///
    /// # Errors
    /// The reason, with the remedy.
    pub(super) fn check_can_join(&self, host: &str, cluster_version: &str) -> Result<(), String> {
        // A new cluster reports `not_decided`, and then 3.0.0.
        match EtcdVersion::parse(cluster_version).filter(|it| *it >= VERSION_MIN) {
            None => Err(format!("etcd on {host} is starting")),
            Some(EtcdVersion([major, minor, _]))
                if self.version < EtcdVersion([major, minor, 0]) =>
            {
                Err(format!(
                    "joining etcd has failed: this machine has etcd version {}, and the etcd on {host} admits no member older than version {major}.{minor}; install that version here, and restart annulet",
                    self.version
                ))
            }
            Some(EtcdVersion([major, minor, _])) => {
                if self.version >= EtcdVersion([major, minor + 2, 0]) {
                    tracing::warn!(
                        "this machine has etcd version {}, and the etcd on {host} has version {major}.{minor}; etcd supports only neighbouring minor versions, so upgrade the older machines step by step",
                        self.version
                    );
                }
                Ok(())
            }
        }
    }

    /// Returns the command that runs etcd with these flags and the default ones.
    ///
    /// etcd inherits no variable. It would send its traffic to an `HTTPS_PROXY`, and obey the `ETCD_` variables of another etcd.
    pub(super) fn command(&self, mut arguments: Vec<String>) -> ChildCommand {
        let mut variables = base_variables();
        variables.extend(std::env::vars_os().filter_map(|(name, value)| {
            let name = name.to_str()?.strip_prefix(VARIABLE_PREFIX)?;
            Some((format!("ETCD_{name}"), value.into_string().ok()?))
        }));
        // The key proves the membership. A machine's packets may come from another address than its listed one.
        let prefix = if self.version < PLAIN_FLAGS_VERSION { "experimental-" } else { "" };
        arguments.push(format!("--{prefix}peer-skip-client-san-verification=true"));
        // etcd refuses a flag if it has the variable too.
        let variable = |flag: &str| format!("ETCD_{}", flag.replace('-', "_").to_ascii_uppercase());
        let defaults = DEFAULT_FLAGS.iter().filter(|it| !variables.contains_key(&variable(it.0)));
        arguments.extend(defaults.map(|(flag, value)| format!("--{flag}={value}")));
        ChildCommand {
            program: self.path.clone(),
            arguments,
            default_variables: variables,
            is_isolated: true,
            logs_stdout: false,
        }
    }
}

/// Returns the variables that every run of etcd gets.
fn base_variables() -> BTreeMap<String, String> {
    // The program may be a script, which needs the PATH.
    let path = std::env::var("PATH").ok().map(|folders| ("PATH".to_owned(), folders));
    // Version 3.4 refuses to run on ARM otherwise.
    let arm =
        cfg!(target_arch = "aarch64").then(|| ("ETCD_UNSUPPORTED_ARCH".into(), "arm64".into()));
    path.into_iter().chain(arm).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn etcd(version: &str) -> EtcdProgram {
        EtcdProgram { path: PathBuf::new(), version: EtcdVersion::parse(version).unwrap() }
    }

    #[test]
    fn each_version_gets_the_flag_under_the_name_that_it_knows() {
        for (version, is_experimental) in
            [("3.4.23", true), ("3.5.30", true), ("3.6.0-rc.5", false), ("3.7.1", false)]
        {
            let flag = &etcd(version).command(Vec::new()).arguments[0];
            assert_eq!(flag.starts_with("--experimental-peer"), is_experimental, "{version}");
        }
    }

    #[test]
    fn a_member_joins_only_a_cluster_of_its_minor_version_or_an_older_one() {
        assert_eq!(etcd("3.5.1").check_can_join("a", "3.5.0"), Ok(()));
        assert_eq!(etcd("3.5.1").check_can_join("a", "3.4.0"), Ok(()));
        assert!(etcd("3.5.1").check_can_join("a", "not_decided").is_err());
        let error = etcd("3.4.23").check_can_join("a", "3.5.0").unwrap_err();
        assert!(error.contains("version 3.4.23") && error.contains("version 3.5;"), "{error}");
    }
}
