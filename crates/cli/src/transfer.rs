//! What `backup`, `restore`, `import` and `export` share. They are clients of one DataNode (docs/internals/persistence.md).

pub(crate) mod all_slots;
pub(crate) mod aof;
pub(crate) mod args;
pub(crate) mod compression;
pub(crate) mod databases;
pub(crate) mod deadlines;
pub(crate) mod differences;
pub(crate) mod functions;
pub(crate) mod load;
pub(crate) mod loss;
pub(crate) mod replay;
pub(crate) mod replica;
pub(crate) mod skipped_keys;
pub(crate) mod source;
pub(crate) mod spool;
pub(crate) mod target;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use annulet_client::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{CliError, CliResult};
use crate::signals::{HangupAction, StopSignals};

/// The aux field that lists the databases of a backup that was made with `--db`.
pub(crate) const DATABASES_AUX_FIELD: &str = "annulet-databases";

/// Returns the `name:value` lines of a reply to INFO.
pub(crate) fn info_fields(reply: &Value) -> impl Iterator<Item = (&str, &str)> {
    reply.as_str().unwrap_or_default().lines().filter_map(|line| line.split_once(':'))
}

/// Returns one field of a reply to INFO.
pub(crate) fn info_field<'a>(reply: &'a Value, name: &str) -> Option<&'a str> {
    info_fields(reply).find(|field| field.0 == name).map(|field| field.1)
}

/// Notes Ctrl-C and SIGTERM, so that a command can end in order. A second signal, or SIGHUP, ends the process at once.
#[derive(Clone, Default)]
pub(crate) struct StopRequest {
    is_requested: Arc<AtomicBool>,
    temporary_files: Arc<Mutex<Vec<PathBuf>>>,
}

impl StopRequest {
    /// Begins to receive the signals. `advice` is printed if the process ends at once.
    pub(crate) fn listen(advice: &'static str) -> CliResult<Self> {
        let failed = |error| CliError::Failed(format!("cannot receive signals: {error}"));
        let mut signals = StopSignals::listen(HangupAction::Terminate).map_err(failed)?;
        let request = Self::default();
        if annulet_net::process::is_hangup_fatal() {
            let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
            let shared = request.clone();
            tokio::spawn(async move {
                if hangup.recv().await.is_some() {
                    shared.exit(advice);
                }
            });
        }
        let shared = request.clone();
        tokio::spawn(async move {
            signals.next().await;
            shared.is_requested.store(true, Relaxed);
            signals.next().await;
            shared.exit(advice);
        });
        Ok(request)
    }

    /// Notes a file that is removed if the process ends at once.
    pub(crate) fn remove_on_exit(&self, path: &Path) {
        self.temporary_files.lock().unwrap_or_else(PoisonError::into_inner).push(path.to_owned());
    }

    fn exit(&self, advice: &str) {
        for path in &*self.temporary_files.lock().unwrap_or_else(PoisonError::into_inner) {
            // It may have its final name by now.
            let _ = std::fs::remove_file(path);
        }
        // stderr may be closed.
        let _ = writeln!(std::io::stderr(), "annulet: stopped at once; {advice}");
        std::process::exit(1);
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested.load(Relaxed)
    }

    /// Fails if a signal has arrived.
    pub(crate) fn check(&self) -> CliResult {
        if self.is_requested() { Err(CliError::Failed("interrupted".to_owned())) } else { Ok(()) }
    }
}
