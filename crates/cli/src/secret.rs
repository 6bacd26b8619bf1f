//! Finds the cluster secret: `--secret-file`, else the variable, else `secret_file` of the settings, else the password
//! of clients.

use std::path::Path;

use annulet_net::secret::Secret;

use crate::error::{CliError, CliResult};

/// The variable with the secret itself.
pub(crate) const VARIABLE: &str = "ANNULET_SECRET";

/// The variable with the password of clients, from which a secret is derived if there is no other.
const PASSWORD_VARIABLE: &str = "ANNULET_DATANODE__REQUIREPASS";
/// The advice when a NameNode requires the secret.
pub(crate) const ADVICE: &str = "this cluster has a secret; give it by --secret-file or ANNULET_SECRET (if it has only a password of clients, by ANNULET_DATANODE__REQUIREPASS)";

/// Returns the secret derived from the password of clients, if the environment has one.
pub(crate) fn from_password() -> Option<Secret> {
    let password = std::env::var(PASSWORD_VARIABLE).ok().filter(|password| !password.is_empty());
    password.map(|password| Secret::from_password(&password))
}

/// Returns the secret of the flag, the variable, or the password of clients: for commands, which have no settings.
///
/// # Errors
/// When it cannot be used.
pub(crate) fn for_admin_command(flag: Option<&Path>) -> CliResult<Option<Secret>> {
    Ok(load(flag)?.or_else(from_password))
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
