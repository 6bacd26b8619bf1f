//! What `backup`, `restore` and `import` share. They are clients of one DataNode (docs/decisions/0057).

pub(crate) mod args;
pub(crate) mod deadlines;
pub(crate) mod load;
pub(crate) mod replica;
pub(crate) mod source;
pub(crate) mod spool;
pub(crate) mod target;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use annulet_client::Value;

use crate::error::{CliError, CliResult};
use crate::signals::{HangupAction, StopSignals};

/// The facts in a backup that name its keyspace, and the run of `annulet backup` that has written it.
pub(crate) const KEYSPACE_FACT: &str = "annulet-keyspace";
pub(crate) const BACKUP_ID_FACT: &str = "annulet-backup-id";

/// Returns the file for the unsharded keyspace of a backup: `dump.unsharded.rdb` for `dump.rdb`.
pub(crate) fn unsharded_file(file: &Path) -> PathBuf {
    file.with_extension("unsharded").with_added_extension(file.extension().unwrap_or_default())
}

/// Returns the `name:value` lines of a reply to INFO.
pub(crate) fn info_fields(reply: &Value) -> impl Iterator<Item = (&str, &str)> {
    reply.as_str().unwrap_or_default().lines().filter_map(|line| line.split_once(':'))
}

/// Returns one field of a reply to INFO.
pub(crate) fn info_field<'a>(reply: &'a Value, name: &str) -> Option<&'a str> {
    info_fields(reply).find(|field| field.0 == name).map(|field| field.1)
}

/// Notes Ctrl-C and SIGTERM, so that a command can end in order. A second signal ends the process at once.
pub(crate) struct StopRequest(Arc<AtomicBool>);

impl StopRequest {
    /// Begins to receive the signals.
    pub(crate) fn listen() -> CliResult<Self> {
        let mut signals = StopSignals::listen(HangupAction::Terminate)
            .map_err(|error| CliError::Failed(format!("cannot receive signals: {error}")))?;
        let request = Self(Arc::default());
        let is_requested = Arc::clone(&request.0);
        tokio::spawn(async move {
            signals.next().await;
            is_requested.store(true, Relaxed);
            signals.next().await;
            let advice = "after restore or import, keys expire only once you have run RESUMEEXPIRY";
            // stderr may be closed.
            let _ = writeln!(std::io::stderr(), "annulet: stopped at once; {advice}");
            std::process::exit(1);
        });
        Ok(request)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Fails if a signal has arrived.
    pub(crate) fn check(&self) -> CliResult {
        if self.is_requested() { Err(CliError::Failed("interrupted".to_owned())) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_file_keeps_the_extension() {
        for (file, second) in [("a/b.1.rdb", "a/b.1.unsharded.rdb"), ("b", "b.unsharded")] {
            assert_eq!(unsharded_file(Path::new(file)), Path::new(second));
        }
    }
}
