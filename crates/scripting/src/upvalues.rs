//! Lets the sandbox read the upvalues of a library's functions, to notice a call that changes them (docs/decisions/0063).
//!
//! Safe Rust has no `debug.getupvalue`. So the bytecode of each function gets a prologue: `if PROBE then return <all upvalues> end`.
//! Jumps are relative, so the other instructions stay as they are.

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua};

use crate::interrupt;

/// The global that the prologue tests. It is no identifier, so a library cannot name it.
pub(crate) const PROBE: &str = "(probe)";

const HEADER_BYTES: usize = 12;
/// The largest operand Bx. For a jump, half of it is the distance 0.
const BX_MAX: u32 = (1 << 18) - 1;
const STRING_TYPE: u8 = 4;

// Opcodes of Lua 5.1.
const GETUPVAL: u32 = 4;
const GETGLOBAL: u32 = 5;
const JMP: u32 = 22;
const TEST: u32 = 26;
const RETURN: u32 = 30;

/// Returns a copy of a compiled library in which each function has the prologue.
///
/// # Errors
/// When a function has no room for another constant, or the script must stop.
pub(crate) fn instrument(lua: &Lua, library: &Function) -> mlua::Result<Function> {
    let bytecode = library.dump(false);
    interrupt::charge(lua, bytecode.len())?;
    let mut rewriter = BytecodeRewriter { input: &bytecode, output: Vec::new() };
    let rewritten = rewriter.copy(HEADER_BYTES).and_then(|_| rewriter.function());
    rewritten.ok_or_else(|| mlua::Error::runtime("a function has too many constants"))?;
    lua.load(rewriter.output).set_mode(ChunkMode::Binary).into_function()
}

/// Returns the instructions of the prologue. `probe` is the index of that constant, and `spare` a register that is not in use.
fn prologue(upvalue_count: u32, probe: u32, spare: u32) -> Vec<u32> {
    // The operand A begins at bit 6, Bx at bit 14, and B at bit 23.
    let mut code = vec![
        GETGLOBAL | spare << 6 | probe << 14,
        TEST | spare << 6,
        JMP | (BX_MAX / 2 + upvalue_count + 1) << 14,
    ];
    code.extend((0..upvalue_count).map(|index| GETUPVAL | index << 6 | index << 23));
    code.push(RETURN | (upvalue_count + 1) << 23);
    code
}

/// Copies what `lua_dump` has written on this machine, and adds the prologues.
struct BytecodeRewriter<'a> {
    input: &'a [u8],
    output: Vec<u8>,
}

impl<'a> BytecodeRewriter<'a> {
    /// Copies a function and those in it. The compiler limits the depth of the recursion.
    fn function(&mut self) -> Option<()> {
        let _source = self.string()?;
        let first_line = self.copy(4)?;
        let _last_line = self.copy(4)?;
        let upvalue_count = self.copy(3)?[0];
        // The compiler uses at most 249 of the 250 registers.
        let register_count = *self.input.split_off_first()?;
        self.output.push(upvalue_count.max(register_count + 1));

        let code_len = self.read_integer()?;
        let code = self.input.split_off(..4 * code_len as usize)?;
        let constant_count = self.read_integer().filter(|&count| count <= BX_MAX)?;
        let prologue = prologue(upvalue_count.into(), constant_count, register_count.into());
        let added = prologue.len() as u32;
        self.output.extend((added + code_len).to_ne_bytes());
        self.output.extend(prologue.into_iter().flat_map(u32::to_ne_bytes));
        self.output.extend(code);

        self.output.extend((constant_count + 1).to_ne_bytes());
        for _ in 0..constant_count {
            self.constant()?;
        }
        self.output.push(STRING_TYPE);
        self.output.extend((PROBE.len() + 1).to_ne_bytes());
        self.output.extend(PROBE.bytes().chain([0]));
        for _ in 0..self.integer_plus(0)? {
            self.function()?;
        }

        let line_count = self.integer_plus(added)?;
        self.output.extend(first_line.repeat(added as usize));
        self.copy(4 * line_count as usize)?;
        for _ in 0..self.integer_plus(0)? {
            let _local_name = self.string()?;
            let _scope = (self.integer_plus(added)?, self.integer_plus(added)?);
        }
        for _ in 0..self.integer_plus(0)? {
            let _upvalue_name = self.string()?;
        }
        Some(())
    }

    fn constant(&mut self) -> Option<&'a [u8]> {
        // The types are nil, boolean, number and string.
        match self.copy(1)? {
            [0] => self.copy(0),
            [1] => self.copy(1),
            [3] => self.copy(8),
            _ => self.string(),
        }
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::from_ne_bytes(self.copy(size_of::<usize>())?.try_into().ok()?);
        self.copy(length)
    }

    /// Copies an integer with `increase` added to it, and returns the original.
    fn integer_plus(&mut self, increase: u32) -> Option<u32> {
        self.read_integer().inspect(|it| self.output.extend((it + increase).to_ne_bytes()))
    }

    fn read_integer(&mut self) -> Option<u32> {
        Some(u32::from_ne_bytes(self.input.split_off(..4)?.try_into().ok()?))
    }

    fn copy(&mut self, length: usize) -> Option<&'a [u8]> {
        self.input.split_off(..length).inspect(|it| self.output.extend(*it))
    }
}
