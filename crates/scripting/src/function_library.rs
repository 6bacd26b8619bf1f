//! A library of FUNCTION LOAD: its code, and the functions that the code registers.

use std::sync::Arc;

use annulet_resp::Error;

use crate::script::error;
use crate::{Script, ScriptFlags};

/// The code of a library and its functions, without any Lua state. Threads share it.
#[derive(Debug)]
pub struct FunctionLibrary {
    name: String,
    pub(crate) script: Script,
    functions: Vec<LibraryFunction>,
}

/// A function that a library registers.
#[derive(Debug)]
pub struct LibraryFunction {
    /// The name, as it was registered.
    pub name: String,
    /// The description for FUNCTION LIST.
    pub description: Option<Vec<u8>>,
    /// The script that calls the function. It has the function's flags.
    pub script: Arc<Script>,
}

impl FunctionLibrary {
    /// Reads the first line of a library, which has no functions yet: see [`Engine::load`](crate::Engine::load).
    ///
    /// # Errors
    /// When that line is not `#!lua name=NAME`.
    pub fn new(code: &[u8]) -> Result<Self, Error> {
        if !code.starts_with(b"#!") {
            return Err(error("Missing library metadata"));
        }
        let end = memchr::memchr(b'\n', code).ok_or_else(|| error("Invalid library metadata"))?;
        let line = String::from_utf8_lossy(&code[..end]);
        let mut words = line.split_ascii_whitespace();
        let engine = words.next().and_then(|it| it.strip_prefix("#!")).unwrap_or_default();
        let mut name = None;
        for word in words {
            let (_, value) = word
                .split_once('=')
                .filter(|(key, _)| key.eq_ignore_ascii_case("name"))
                .ok_or_else(|| error(format!("Invalid metadata value given: {word}")))?;
            let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
            if name.replace(unquoted('"').or(unquoted('\'')).unwrap_or(value)).is_some() {
                return Err(error(
                    "Invalid metadata value, name argument was given multiple times",
                ));
            }
        }
        let name = name.ok_or_else(|| error("Library name was not given"))?;
        check_name(name)?;
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(error(format!("Engine '{engine}' not found")));
        }
        Ok(Self {
            name: name.to_owned(),
            script: Script::of_library(code, end),
            functions: Vec::new(),
        })
    }

    /// Adds a function that the code is known to register.
    ///
    /// # Errors
    /// When the name is not valid.
    pub fn add(
        &mut self,
        name: &str,
        description: Option<Vec<u8>>,
        flags: ScriptFlags,
    ) -> Result<(), Error> {
        check_name(name)?;
        let script = Arc::new(self.script.for_function(name, flags));
        self.functions.push(LibraryFunction { name: name.to_owned(), description, script });
        Ok(())
    }

    /// Returns the name in the first line.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the whole code.
    pub fn code(&self) -> &[u8] {
        self.script.text()
    }

    /// Returns the functions in the order of their registration.
    pub fn functions(&self) -> &[LibraryFunction] {
        &self.functions
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err(error(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ));
    }
    Ok(())
}
