//! Copies function libraries to the target of an export. The target keeps the libraries that only it has.

use std::collections::BTreeMap;

use annulet_client::Value;
use annulet_commands::{load_libraries, read_libraries};
use annulet_net::clock::thread_cpu_micros;

use super::link::{ExportError, ExportResult, Link};
use crate::transfer::args::ExportArgs;

/// The libraries of the target that follow the changes of the cluster.
#[derive(Default)]
pub(super) struct ExportedLibraries {
    /// The code, by name.
    codes: BTreeMap<String, Vec<u8>>,
}

/// Returns the payload of FUNCTION DUMP.
pub(super) async fn dump(link: &mut Link) -> ExportResult<Vec<u8>> {
    Ok(link.call(&["FUNCTION", "DUMP"]).await?.as_bytes().unwrap_or_default().to_vec())
}

impl ExportedLibraries {
    /// Gives the target the libraries in a payload of FUNCTION DUMP, and deletes those of earlier payloads.
    ///
    /// # Errors
    /// If the target has other code under the name of a library, unless all its databases are flushed.
    pub(super) async fn write(
        &mut self,
        payload: &[u8],
        target: &mut Link,
        args: &ExportArgs,
    ) -> ExportResult {
        let unreadable = |error| {
            ExportError::fatal(format!(
                "cannot read the functions: {error}; --skip-functions leaves them out"
            ))
        };
        let libraries = load_libraries(payload, thread_cpu_micros).map_err(unreadable)?;
        let mut present = read_libraries(&dump(target).await?).map_err(unreadable)?;
        // Changed libraries are deleted first, because a function may have moved from one to another.
        for (name, code) in self.codes.clone() {
            if libraries.get(&name).is_none_or(|library| library.code() != code) {
                if present.contains(&code) {
                    target.call(&["FUNCTION", "DELETE", &name]).await?;
                    present.retain(|other| *other != code);
                }
                self.codes.remove(&name);
            }
        }
        let is_all = args.db.is_none();
        for library in libraries.iter() {
            let is_present = present.iter().any(|code| code == library.code());
            // With --db, clients of the other databases may use a library that the target had before.
            if is_all || !is_present {
                self.codes.insert(library.name().to_owned(), library.code().to_vec());
            }
            if is_present {
                continue;
            }
            let mut words: Vec<&[u8]> = vec![b"FUNCTION", b"LOAD"];
            words.extend((is_all && args.flush).then_some(&b"REPLACE"[..]));
            words.push(library.code());
            if let Value::Error(error) = target.try_call(&words).await? {
                let what = format!(
                    "the library '{}' (--skip-functions leaves out all libraries)",
                    library.name()
                );
                return Err(target.refusal(&what, &error));
            }
        }
        Ok(())
    }
}
