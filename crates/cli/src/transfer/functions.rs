//! Copies function libraries. All databases of a cluster share them, so those that no source has are kept.
//!
//! If only some databases are loaded, no library that the cluster had before is replaced or deleted. Clients of the other databases
//! may use it.

use std::collections::BTreeMap;

use annulet_commands::{
    FunctionChange, FunctionLibraries, OwnedArgs, ReplacePolicy, load_libraries, load_library,
    resolve,
};
use annulet_net::clock::thread_cpu_micros;
use annulet_ring::printable;

use super::target::Target;
use crate::error::{CliError, CliResult};

/// The libraries of the files of a restore, or of the servers of an import.
#[derive(Default)]
pub(crate) struct SourceLibraries {
    /// By the name of the file or server. A change reaches the primaries of a cluster one after the other.
    by_source: BTreeMap<String, FunctionLibraries>,
    /// The libraries that were last written to the target, and that follow the changes of the sources.
    written: FunctionLibraries,
    has_changed: bool,
}

impl SourceLibraries {
    /// Adds a library of a file. The error describes one that annulet cannot hold.
    pub(crate) fn add(&mut self, source: &str, code: &[u8]) -> Result<(), String> {
        let added =
            load_library(code, thread_cpu_micros).and_then(|it| self.edit(source).insert(it));
        let header = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
        added.map_err(|error| format!("the library of functions '{}': {error}", printable(header)))
    }

    /// Applies a FUNCTION command that a source has replicated.
    pub(crate) fn replay(&mut self, source: &str, words: &[Vec<u8>]) -> Result<(), String> {
        let args = OwnedArgs::from_iter(words);
        let libraries = self.edit(source);
        *libraries = resolve(args.as_args())
            .and_then(|spec| FunctionChange::parse(spec, args.as_args(), thread_cpu_micros))
            .and_then(|change| change.apply(libraries, true))
            .map_err(|error| error.to_string())?;
        Ok(())
    }

    fn edit(&mut self, source: &str) -> &mut FunctionLibraries {
        self.has_changed = true;
        self.by_source.entry(source.to_owned()).or_default()
    }

    /// Returns the libraries of all sources. Fails if they conflict.
    pub(crate) fn merged(&self) -> CliResult<FunctionLibraries> {
        self.by_source.iter().try_fold(FunctionLibraries::default(), |all, (source, libraries)| {
            all.merged(libraries, ReplacePolicy::IfIdentical).map_err(|error| {
                CliError::Failed(format!("the functions of {source} conflict with those of another source ({error}); load the same libraries on all"))
            })
        })
    }

    /// Makes the changes since the last call in the target.
    ///
    /// # Errors
    /// Changes nothing if the target has other code under the name of a library, unless all its databases are flushed.
    pub(crate) async fn write(&mut self, target: &mut Target, flushes: bool) -> CliResult {
        if !self.has_changed {
            return Ok(());
        }
        let mut merged = self.merged()?;
        let is_all = target.databases.is_all();
        let policy =
            if flushes && is_all { ReplacePolicy::Always } else { ReplacePolicy::IfIdentical };
        let conflict = |error| {
            let advice = if is_all { ". --flush replaces libraries of the same name" } else { "" };
            CliError::Failed(format!(
                "the functions conflict with those that annulet has ({error}); remove those with FUNCTION DELETE, or keep them with --skip-functions{advice}"
            ))
        };
        let mut others =
            load_libraries(&dump(target).await?, thread_cpu_micros).map_err(conflict)?;
        for library in self.written.iter() {
            others.remove(library.name());
        }
        if !is_all {
            for library in others.iter() {
                merged.remove(library.name());
            }
        }
        others.merged(&self.merged()?, policy).map_err(conflict)?;
        for deleted in self.written.iter().filter(|it| merged.get(it.name()).is_none()) {
            target.call_words(&[b"FUNCTION", b"DELETE", deleted.name().as_bytes()]).await?;
        }
        target.call_words(&[b"FUNCTION", b"RESTORE", &merged.dump(), b"REPLACE"]).await?;
        (self.written, self.has_changed) = (merged, false);
        Ok(())
    }

    /// Returns whether there are changes to write on which the sources agree.
    pub(crate) fn is_ready(&self) -> bool {
        self.has_changed && self.merged().is_ok()
    }
}

/// Returns the payload of FUNCTION DUMP.
pub(crate) async fn dump(target: &mut Target) -> CliResult<Vec<u8>> {
    Ok(target.call_words(&[b"FUNCTION", b"DUMP"]).await?.as_bytes().unwrap_or_default().to_vec())
}
