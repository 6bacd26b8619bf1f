//! `string.gsub(text, pattern, replacement, count)`

use mlua::{Function, IntoLuaMulti, LuaString, Value};

use super::matcher::{Match, Matcher};
use crate::arguments::{Arguments, type_name, until_nul};
use crate::engine::EngineState;
use crate::raise;
use crate::string_builder::StringBuilder;

/// The functions through which `gsub` runs code of the script, so that its errors are passed on unchanged.
pub(super) struct GsubHelpers {
    /// Lua's own `pcall`.
    pub(super) protected_call: Function,
    /// `index(table, key)` returns `table[key]`, which may call a metamethod.
    pub(super) index: Function,
}

/// Replaces matches of a pattern.
pub(super) fn gsub(
    args: &Arguments<'_>,
    state: &EngineState,
    helpers: &GsubHelpers,
) -> mlua::Result<(LuaString, usize)> {
    let text = args.string(0)?;
    let pattern = args.string(1)?;
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let count_max = match args.get(3) {
        Value::Nil => usize::MAX,
        _ => usize::try_from(args.int(3)?).unwrap_or(0),
    };
    let replacement = match args.get(2) {
        Value::Integer(_) | Value::Number(_) => Value::String(args.string(2)?),
        value @ (Value::String(_) | Value::Table(_) | Value::Function(_)) => value.clone(),
        _ => return Err(args.bad(2, "string/function/table expected")),
    };
    let pattern = until_nul(&pattern);
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, pattern),
    };
    let mut matcher = Matcher::new(args.lua(), &text, pattern);
    let mut replaced = StringBuilder::new(args.lua(), state);
    let mut at = 0;
    let mut count = 0;
    while count < count_max {
        let found = matcher.find_at(at)?;
        let end = found.as_ref().map_or(at, |found| found.end);
        if let Some(found) = found {
            count += 1;
            let substitution = Substitution { args, text: &text, found, helpers };
            substitution.append(&replacement, &mut replaced)?;
        }
        if end > at {
            at = end;
        } else if let Some(&byte) = text.get(at) {
            replaced.bytes.push(byte);
            at += 1;
        } else {
            break;
        }
        replaced.check()?;
        if is_anchored {
            break;
        }
    }
    replaced.bytes.extend_from_slice(&text[at..]);
    Ok((replaced.finish()?, count))
}

/// The replacement of each match.
struct Substitution<'w> {
    args: &'w Arguments<'w>,
    text: &'w [u8],
    found: Match,
    helpers: &'w GsubHelpers,
}

impl Substitution<'_> {
    fn append(&self, replacement: &Value, builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
        let lua = self.args.lua();
        let value = match replacement {
            Value::String(template) => return self.fill(&template.as_bytes(), builder),
            Value::Table(table) => {
                let key = self.found.capture(lua, self.text, 0)?;
                self.call((&self.helpers.index, table, key))?
            }
            function => self.call((function, self.found.captures(lua, self.text, true)?))?,
        };
        let replaced = &mut builder.bytes;
        match value {
            Value::Nil | Value::Boolean(false) => {
                replaced.extend_from_slice(&self.text[self.found.start..self.found.end]);
            }
            Value::String(text) => replaced.extend_from_slice(&text.as_bytes()),
            number @ (Value::Integer(_) | Value::Number(_)) => self.number(number, replaced)?,
            other => {
                let text = format!("invalid replacement value (a {})", type_name(&other));
                return Err(raise::text(lua, text));
            }
        }
        Ok(())
    }

    /// Calls the first of `call` with the others, and returns its first result.
    fn call(&self, call: impl IntoLuaMulti) -> mlua::Result<Value> {
        match self.helpers.protected_call.call(call)? {
            (true, result) => Ok(result),
            (false, problem) => Err(raise::value(self.args.lua(), problem)),
        }
    }

    /// Appends a template, in which `%1` stands for a capture and `%0` for the whole match.
    fn fill(&self, template: &[u8], builder: &mut StringBuilder<'_>) -> mlua::Result<()> {
        let lua = self.args.lua();
        let mut bytes = template.iter();
        while let Some(&byte) = bytes.next() {
            if byte != b'%' {
                builder.bytes.push(byte);
                continue;
            }
            builder.check()?;
            let replaced = &mut builder.bytes;
            match bytes.next().copied().unwrap_or(0) {
                b'0' => replaced.extend_from_slice(&self.text[self.found.start..self.found.end]),
                digit @ b'1'..=b'9' => {
                    match self.found.capture(lua, self.text, usize::from(digit - b'1'))? {
                        Value::String(text) => replaced.extend_from_slice(&text.as_bytes()),
                        number => self.number(number, replaced)?,
                    }
                }
                byte => replaced.push(byte),
            }
        }
        Ok(())
    }

    fn number(&self, number: Value, replaced: &mut Vec<u8>) -> mlua::Result<()> {
        if let Some(text) = self.args.lua().coerce_string(number)? {
            replaced.extend_from_slice(&text.as_bytes());
        }
        Ok(())
    }
}
