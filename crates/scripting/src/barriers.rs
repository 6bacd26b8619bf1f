//! Adds write barriers to the bytecode of a library, by which `library_state.lua` notices what a call changes
//! (docs/internals/transactions.md#functions).
//!
//! | place | added code |
//! |---|---|
//! | before `target[key] = value` | `if GUARDED[target] then GUARDED[target][key] = target end` |
//! | before an upvalue is assigned | `ASSIGNED[name] = name` |
//! | at the start of a function | `if PROBE then <upvalues> = PROBE(names, <upvalues>) return end` |
//!
//! The last one replaces `debug.getupvalue` and `debug.setupvalue`, which safe Rust does not offer. `names` lists the upvalues that some
//! function assigns, with their positions: `1=count 3=cache`.

mod bytecode;

use std::collections::BTreeSet;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua};

use crate::interrupt;
use bytecode::Prototype;

// The globals that the added code uses. They are no identifiers, so a library cannot name them.
pub(crate) const PROBE: &str = "(probe)";
pub(crate) const GUARDED: &str = "(guarded)";
pub(crate) const ASSIGNED: &str = "(assigned)";
/// The name in Lua's registry of the table that has those globals.
pub(crate) const ENVIRONMENT: &str = "library environment";

/// The largest operand Bx.
const BX_MAX: u32 = (1 << 18) - 1;
/// The operand Bx of a jump over no instruction.
const JUMP_BIAS: u32 = BX_MAX / 2;
/// Most registers of a function. The compiler uses one less.
const REGISTERS_MAX: u32 = 250;

// Opcodes of Lua 5.1.
const MOVE: u32 = 0;
const LOADK: u32 = 1;
const GETUPVAL: u32 = 4;
const GETGLOBAL: u32 = 5;
const GETTABLE: u32 = 6;
const SETUPVAL: u32 = 8;
const SETTABLE: u32 = 9;
const JMP: u32 = 22;
const TEST: u32 = 26;
const CALL: u32 = 28;
const RETURN: u32 = 30;
const FORLOOP: u32 = 31;
const FORPREP: u32 = 32;
const SETLIST: u32 = 34;

/// What a compiled text is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    /// The code of a library. Its top level runs before there is any state, so only its functions need barriers.
    Library,
    /// A text that a function has passed to `loadstring`.
    Loaded,
}

/// Returns a copy of a compiled text that has the barriers, and the length of its longest constant in bytes.
///
/// # Errors
/// When a function has no room for the added code, or the script must stop.
pub(crate) fn instrument(
    lua: &Lua,
    chunk: &Function,
    kind: ChunkKind,
) -> mlua::Result<(Function, usize)> {
    let dump = chunk.dump(false);
    interrupt::charge(lua, dump.len())?;
    let too_large = || {
        interrupt::note_limit();
        mlua::Error::runtime("a function is too large; split it")
    };
    let (header, mut main) = bytecode::read(&dump).ok_or_else(too_large)?;
    let mut assigned = BTreeSet::new();
    collect_assigned(&main, &mut assigned);
    match kind {
        ChunkKind::Library => main.children.iter_mut().try_for_each(|it| rewrite(it, &assigned)),
        ChunkKind::Loaded => rewrite(&mut main, &assigned),
    }
    .ok_or_else(too_large)?;
    let mut output = header.to_vec();
    main.write(&mut output);
    let function = lua.load(output).set_mode(ChunkMode::Binary).into_function()?;
    function.set_environment(lua.named_registry_value(ENVIRONMENT)?)?;
    Ok((function, main.longest_constant_bytes()))
}

/// Returns the opcode of each word of `code`. A word that only holds the operand of a long SETLIST has none.
fn opcodes(code: &[u32]) -> impl Iterator<Item = (Option<u32>, u32)> {
    code.iter().scan(false, |is_operand, &word| {
        let opcode = (!*is_operand).then_some(word & 0x3f);
        *is_operand = opcode == Some(SETLIST) && word >> 14 & 0x1ff == 0;
        Some((opcode, word))
    })
}

fn abc(opcode: u32, a: u32, b: u32, c: u32) -> u32 {
    opcode | a << 6 | c << 14 | b << 23
}

fn abx(opcode: u32, a: u32, bx: u32) -> u32 {
    opcode | a << 6 | bx << 14
}

fn operand_a(instruction: u32) -> u32 {
    instruction >> 6 & 0xff
}

fn operand_b(instruction: u32) -> u32 {
    instruction >> 23
}

/// Adds the names of the upvalues that a function or one within it assigns. The compiler limits the depth of the recursion.
fn collect_assigned<'a>(function: &Prototype<'a>, names: &mut BTreeSet<&'a [u8]>) {
    let assignments = opcodes(&function.code).filter(|(opcode, _)| *opcode == Some(SETUPVAL));
    names.extend(
        assignments.filter_map(|(_, it)| function.upvalue_names.get(operand_b(it) as usize)),
    );
    function.children.iter().for_each(|child| collect_assigned(child, names));
}

/// Adds the prologue and the barriers to a function and to those within it. Returns `None` if they do not fit.
fn rewrite(function: &mut Prototype<'_>, assigned: &BTreeSet<&[u8]>) -> Option<()> {
    let spare = function.register_count;
    let old_code = std::mem::take(&mut function.code);
    let old_lines = std::mem::take(&mut function.lines);
    add_prologue(function, spare, assigned);
    function.lines.resize(function.code.len(), function.first_line);
    // For each old instruction: where its barrier begins, or without one the instruction itself.
    let mut starts = Vec::with_capacity(old_code.len() + 1);
    for ((opcode, instruction), line) in opcodes(&old_code).zip(old_lines) {
        starts.push(function.code.len() as u32);
        match opcode {
            Some(SETTABLE) => add_table_barrier(function, spare, instruction),
            Some(SETUPVAL) => add_upvalue_barrier(function, spare, instruction)?,
            _ => {}
        }
        function.code.push(instruction);
        function.lines.resize(function.code.len(), line);
    }
    starts.push(function.code.len() as u32);
    for (index, (opcode, instruction)) in opcodes(&old_code).enumerate() {
        if let Some(opcode @ (JMP | FORLOOP | FORPREP)) = opcode {
            let target =
                (index + 1 + (instruction >> 14) as usize).checked_sub(JUMP_BIAS as usize)?;
            let at = *starts.get(index)?;
            let bx =
                (starts.get(target)? + JUMP_BIAS).checked_sub(at + 1).filter(|it| *it <= BX_MAX)?;
            *function.code.get_mut(at as usize)? = abx(opcode, operand_a(instruction), bx);
        }
    }
    for index in function.locals.iter_mut().flat_map(|local| &mut local.scope) {
        *index = *starts.get(*index as usize)?;
    }
    (function.register_count <= REGISTERS_MAX && function.constant_count() <= BX_MAX)
        .then_some(())?;
    function.children.iter_mut().try_for_each(|child| rewrite(child, assigned))
}

/// `spare` is the first register that the function's own code does not use.
fn add_prologue(function: &mut Prototype<'_>, spare: u32, assigned: &BTreeSet<&[u8]>) {
    let mut names = Vec::new();
    for (position, name) in (1..).zip(&function.upvalue_names) {
        if assigned.contains(name) {
            names.extend([format!("{position}=").as_bytes(), name, b" "].concat());
        }
    }
    let count = function.upvalue_names.len() as u32;
    let probe = function.add_constant(PROBE.as_bytes());
    let names = function.add_constant(&names);
    let code = &mut function.code;
    code.extend([
        abx(GETGLOBAL, spare, probe),
        abc(TEST, spare, 0, 0),
        abx(JMP, 0, JUMP_BIAS + 2 * count + 4),
        abc(MOVE, 0, spare, 0),
        abx(LOADK, 1, names),
    ]);
    code.extend((0..count).map(|index| abc(GETUPVAL, index + 2, index, 0)));
    code.push(abc(CALL, 0, count + 2, count + 1));
    code.extend((0..count).map(|index| abc(SETUPVAL, index, index, 0)));
    code.push(abc(RETURN, 0, 1, 0));
    function.register_count = (spare + 1).max(count + 2);
}

fn add_table_barrier(function: &mut Prototype<'_>, spare: u32, assignment: u32) {
    let guarded = function.add_constant(GUARDED.as_bytes());
    let target = operand_a(assignment);
    function.code.extend([
        abx(GETGLOBAL, spare, guarded),
        abc(GETTABLE, spare, spare, target),
        abc(TEST, spare, 0, 0),
        abx(JMP, 0, JUMP_BIAS + 1),
        abc(SETTABLE, spare, operand_b(assignment), target),
    ]);
}

fn add_upvalue_barrier(function: &mut Prototype<'_>, spare: u32, assignment: u32) -> Option<()> {
    let name = *function.upvalue_names.get(operand_b(assignment) as usize)?;
    let name = function.add_constant(name);
    let assigned = function.add_constant(ASSIGNED.as_bytes());
    function.code.extend([
        abx(GETGLOBAL, spare, assigned),
        abx(LOADK, spare + 1, name),
        abc(SETTABLE, spare, spare + 1, spare + 1),
    ]);
    function.register_count = function.register_count.max(spare + 2);
    Some(())
}
