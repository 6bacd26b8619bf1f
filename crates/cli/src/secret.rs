//! Finds the cluster secret: `--secret-file`, else the variable, else `secret_file` of the settings, else the default
//! secret of this user.

use std::path::Path;

use annulet_net::secret::{Secret, default_file};

use crate::error::{CliError, CliResult};

/// The variable with the secret itself.
pub(crate) const VARIABLE: &str = "ANNULET_SECRET";

/// The variable with the password of clients, from which earlier releases derived a secret.
pub(crate) const PASSWORD_VARIABLE: &str = "ANNULET_DATANODE__REQUIREPASS";
/// The advice when a NameNode requires the secret.
pub(crate) const ADVICE: &str = "this command needs the cluster secret; give it by --secret-file or ANNULET_SECRET (unless the cluster was given one, it is in ~/.annulet/secret of the user who runs the NameNode)";

/// Returns the secret that earlier releases derived from the password of clients, if the environment has one.
pub(crate) fn former() -> Option<Secret> {
    let password = std::env::var(PASSWORD_VARIABLE).ok().filter(|password| !password.is_empty());
    password.map(|password| Secret::from_password(&password))
}

/// Returns the secret of the flag or the variable, or else the default secret: for commands, which have no settings.
///
/// # Errors
/// When it cannot be used.
pub(crate) fn for_admin_command(flag: Option<&Path>) -> CliResult<Option<Secret>> {
    match load(flag)? {
        Some(secret) => Ok(Some(secret)),
        None => default_file::load().map_err(|error| CliError::Usage(error.to_string())),
    }
}

/// Returns whether the flag or the variable gives a secret.
pub(crate) fn is_given(flag: Option<&Path>) -> bool {
    flag.is_some() || std::env::var_os(VARIABLE).is_some()
}

/// Returns the secret of the flag or the variable; `None`: the settings decide.
///
/// # Errors
/// When it cannot be used.
pub(crate) fn load(flag: Option<&Path>) -> CliResult<Option<Secret>> {
    let usage =
        |source: &str, error: &dyn std::fmt::Display| CliError::Usage(format!("{source}: {error}"));
    if let Some(path) = flag {
        return match Secret::from_file(path) {
            Ok(secret) => Ok(Some(secret)),
            Err(error) => Err(usage("--secret-file", &error)),
        };
    }
    match std::env::var(VARIABLE) {
        Ok(text) => Secret::new(&text).map(Some).map_err(|error| usage(VARIABLE, &error)),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(error) => Err(usage(VARIABLE, &error)),
    }
}
