//! All function libraries of a cluster, and the text in which the cluster stores them.
//!
//! The text has a line for each library: its code in Base64, and ` name:flag,flag[:description in Base64]` for each function.
//! So a node reads it without running Lua.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_resp::Error;
use annulet_scripting::{FunctionLibrary, Script, ScriptFlags};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::api::spec::Outcome;
use crate::util::rdb;

/// Libraries whose names differ, as do the names of all their functions.
#[derive(Clone, Debug, Default)]
pub struct FunctionLibraries {
    /// The version of the cluster setting from which they were read or derived.
    pub version: u64,
    libraries: BTreeMap<String, Arc<FunctionLibrary>>,
    /// By their names in lower case.
    functions: BTreeMap<Vec<u8>, Arc<Script>>,
    encoded_bytes: usize,
}

impl FunctionLibraries {
    /// Longest [encoded](Self::encode) text, in bytes.
    pub const BYTES_MAX: usize = 1024 * 1024;

    /// Fails if `bytes` of code, payload or encoded text exceed the limit.
    pub fn check_size(bytes: usize) -> Outcome {
        if bytes <= Self::BYTES_MAX {
            return Ok(());
        }
        let kib = Self::BYTES_MAX / 4 * 3 / 1024;
        Err(Error::Other(format!(
            "ERR all function libraries together may take at most {kib} KiB; shorten or delete some"
        )))
    }

    /// Returns the script of the function with this name, in either case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<Arc<Script>> {
        Self::check_size(name.len()).ok()?;
        self.functions.get(&name.to_ascii_lowercase()).cloned()
    }

    /// Returns whether the function with this name has the flag `no-writes`.
    pub fn declares_no_writes(&self, name: &[u8]) -> bool {
        self.find(name).is_some_and(|it| it.flags().no_writes)
    }

    /// Returns the libraries in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<FunctionLibrary>> {
        self.libraries.values()
    }

    /// Returns the library with this name.
    pub fn get(&self, name: &str) -> Option<&FunctionLibrary> {
        self.libraries.get(name).map(|it| &**it)
    }

    /// Returns the number of functions in all libraries.
    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Returns the length of the [encoded](Self::encode) text, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    /// Adds a library.
    ///
    /// # Errors
    /// When its name or that of a function is taken, or it does not fit. Nothing is changed then.
    pub fn insert(&mut self, library: Arc<FunctionLibrary>) -> Outcome {
        if self.libraries.contains_key(library.name()) {
            return Err(Error::Other(format!("ERR Library '{}' already exists", library.name())));
        }
        let encoded_bytes = self.encoded_bytes + encode_line(&library).len();
        Self::check_size(encoded_bytes)?;
        let mut added = BTreeMap::new();
        for function in library.functions() {
            let key = function.name.as_bytes().to_ascii_lowercase();
            if self.functions.contains_key(&key)
                || added.insert(key, Arc::clone(&function.script)).is_some()
            {
                return Err(Error::Other(format!("ERR Function {} already exists", function.name)));
            }
        }
        self.encoded_bytes = encoded_bytes;
        self.functions.extend(added);
        self.libraries.insert(library.name().to_owned(), library);
        Ok(())
    }

    /// Removes a library. Returns whether there was one with this name.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.libraries.remove(name) else { return false };
        self.encoded_bytes -= encode_line(&library).len();
        for function in library.functions() {
            self.functions.remove(&function.name.as_bytes().to_ascii_lowercase());
        }
        true
    }

    /// Returns these libraries together with `others`.
    ///
    /// # Errors
    /// Those of [`insert`](Self::insert), for a library that `policy` does not replace.
    pub fn merged(&self, others: &Self, policy: ReplacePolicy) -> Result<Self, Error> {
        let mut merged = self.clone();
        // All are removed first, since a function may move from one library to another.
        for new in others.iter() {
            let is_replaced = match policy {
                ReplacePolicy::Never => false,
                ReplacePolicy::IfIdentical => {
                    self.get(new.name()).is_some_and(|old| old.code() == new.code())
                }
                ReplacePolicy::Always => true,
            };
            if is_replaced {
                merged.remove(new.name());
            }
        }
        others.iter().try_for_each(|new| merged.insert(Arc::clone(new)))?;
        Ok(merged)
    }

    /// Returns the payload of FUNCTION DUMP.
    pub fn dump(&self) -> Vec<u8> {
        rdb::write_libraries(self.iter().map(|it| it.code()))
    }

    /// Returns the text in which the cluster stores the libraries.
    pub fn encode(&self) -> String {
        self.iter().map(|it| encode_line(it)).collect()
    }

    /// Reads an [encoded](Self::encode) text; `None` if it is malformed.
    pub fn decode(text: &str) -> Option<Self> {
        let mut libraries = Self::default();
        for line in text.lines() {
            let mut words = line.split(' ');
            let mut library =
                FunctionLibrary::new(&BASE64_STANDARD.decode(words.next()?).ok()?).ok()?;
            for mut fields in words.map(|word| word.split(':')) {
                let name = fields.next()?;
                let flags = ScriptFlags::of_names(fields.next()?.split(','))?;
                let description =
                    fields.next().map(|it| BASE64_STANDARD.decode(it)).transpose().ok()?;
                library.add(name, description, flags).ok()?;
            }
            libraries.insert(Arc::new(library)).ok()?;
        }
        Some(libraries)
    }
}

/// When a library replaces another one with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplacePolicy {
    /// The name must be new.
    Never,
    /// The code must be the same.
    IfIdentical,
    /// The code may differ.
    Always,
}

fn encode_line(library: &FunctionLibrary) -> String {
    let mut line = BASE64_STANDARD.encode(library.code());
    for function in library.functions() {
        line.extend([" ", &function.name, ":", &function.script.flags().names().join(",")]);
        if let Some(description) = &function.description {
            line.push(':');
            BASE64_STANDARD.encode_string(description, &mut line);
        }
    }
    line + "\n"
}
