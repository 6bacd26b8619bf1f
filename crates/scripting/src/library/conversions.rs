//! Replaces `string.lower`, `string.upper` and `string.reverse`.
//!
//! Lua's own functions join their result from pieces, which leaves several times its size as garbage. The
//! [collector](crate::collector) does not run inside them, so that garbage could exceed the memory limit.

use std::rc::Rc;

use mlua::{Lua, Table};

use super::add_builder;
use crate::arguments::Arguments;
use crate::engine::EngineState;
use crate::string_builder::StringBuilder;

/// Replaces the three functions in Lua's own `string` library.
pub(crate) fn install(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<()> {
    let string: Table = lua.globals().get("string")?;
    add_builder(lua, &string, "lower", state, |args, out| {
        convert(args, out, <[u8]>::make_ascii_lowercase)
    })?;
    add_builder(lua, &string, "upper", state, |args, out| {
        convert(args, out, <[u8]>::make_ascii_uppercase)
    })?;
    add_builder(lua, &string, "reverse", state, |args, out| convert(args, out, <[u8]>::reverse))
}

/// The memory limit is checked whenever this many bytes have been copied.
const CHUNK_BYTES: usize = 64 * 1024;

/// Copies the first argument into `out`, and applies `change` to the copy.
fn convert(
    args: &Arguments<'_>,
    out: &mut StringBuilder<'_>,
    change: fn(&mut [u8]),
) -> mlua::Result<()> {
    for chunk in args.string(0)?.as_bytes().chunks(CHUNK_BYTES) {
        out.bytes.extend_from_slice(chunk);
        out.check()?;
    }
    change(&mut out.bytes);
    Ok(())
}
