//! Compiles Lua 5.1 from the unchanged sources in the crate `lua-src`, together with `c/string_hash.h`.

use std::env;
use std::error::Error;
use std::process::Command;

/// The compiler flags that make Lua include our header.
const FLAGS: &str = "-Ic -DLUA_USER_H=<string_hash.h>";
/// The argument with which this program calls itself.
const COMPILE: &str = "compile";

fn main() -> Result<(), Box<dyn Error>> {
    if env::args().any(|argument| argument == COMPILE) {
        return compile();
    }
    println!("cargo::rerun-if-changed=c");
    for variable in ["CC", "CFLAGS"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    // `lua-src` takes flags only from the environment, which safe Rust can set only for a new process.
    let flags = format!("{} {FLAGS}", env::var("CFLAGS").unwrap_or_default());
    let status = Command::new(env::current_exe()?).arg(COMPILE).env("CFLAGS", flags).status()?;
    if status.success() { Ok(()) } else { Err("cannot compile Lua".into()) }
}

fn compile() -> Result<(), Box<dyn Error>> {
    // `debug` would turn on the assertions of Lua's C API. Lua's own pcall fails one with 20 results, though the stack has a reserve.
    let lua = lua_src::Build::new().debug(false).try_build(lua_src::Lua51)?;
    println!("cargo::rustc-link-search=native={}", lua.lib_dir().display());
    for library in lua.libs() {
        // The library comes before mlua on the linker's command line, so GNU ld would leave out the parts that only mlua uses.
        println!("cargo::rustc-link-lib=static:+whole-archive={library}");
    }
    Ok(())
}
