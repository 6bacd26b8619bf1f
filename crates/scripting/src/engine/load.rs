//! Runs the code of a library to learn which functions it registers.

use annulet_resp::Error;
use mlua::{LuaString, Table, Value};

use super::Engine;
use crate::host::HOST;
use crate::{FunctionLibrary, Host, ScriptFlags, interrupt, script};

/// Most bytes of the names and descriptions of a library's functions, which its code may compute.
const METADATA_BYTES_MAX: usize = 1 << 20;

impl Engine {
    /// Returns the library with this code. `host` can stop the code, and gets no commands.
    ///
    /// # Errors
    /// When the code is not valid, fails, is stopped, or registers no function.
    pub fn load(&mut self, code: &[u8], host: &mut dyn Host) -> Result<FunctionLibrary, Error> {
        let mut library = FunctionLibrary::new(code)?;
        let mut prefix = "";
        let outcome = HOST.set(host, || {
            let index = self.prepare(&library.script)?;
            prefix = "ERR Error registering functions: ";
            let registered = self.run_limited((index, false, Value::Nil, Value::Nil, ""))?;
            self.add_functions(&mut library, &self.lua.unpack(registered)?)
        });
        let outcome = outcome.map_err(|error| {
            let line = self.take_error(&error).line;
            Error::Other(format!("{prefix}{}", String::from_utf8_lossy(&line)))
        });
        self.clean_up();
        outcome?;
        if library.functions().is_empty() {
            return Err(script::error("No functions registered"));
        }
        Ok(library)
    }

    /// Adds the functions that `register_function` of the sandbox has listed.
    fn add_functions(&self, library: &mut FunctionLibrary, registered: &Table) -> mlua::Result<()> {
        let mut bytes = 0;
        for function in registered.sequence_values::<Table>() {
            interrupt::poll(&self.lua)?;
            let function = function?;
            let name: LuaString = function.raw_get("name")?;
            let description: Option<LuaString> = function.raw_get("description")?;
            bytes += description.iter().chain([&name]).map(|it| it.as_bytes().len()).sum::<usize>();
            if bytes > METADATA_BYTES_MAX {
                return Err(mlua::Error::runtime("the names and descriptions are too long"));
            }
            let flags: String = function.raw_get("flags")?;
            let flags = ScriptFlags::of_names(flags.split(','))
                .ok_or_else(|| mlua::Error::runtime("unknown flag given"))?;
            library
                .add(&name.to_string_lossy(), description.map(|it| it.as_bytes().to_vec()), flags)
                .map_err(|error| {
                    mlua::Error::runtime(error.to_string().trim_start_matches("ERR "))
                })?;
        }
        Ok(())
    }
}
