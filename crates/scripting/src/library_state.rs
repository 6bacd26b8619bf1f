//! Finds functions that change the top-level variables of their library, whose values do not outlive a call (docs/decisions/0063).
//!
//! It reads the bytecode of Lua 5.1, because safe Rust cannot inspect upvalues. It follows values within one function only, so it misses a
//! table that is changed through a parameter, and a variable of a function that has run at the top level.

const HEADER_BYTES: usize = 12;

// Opcodes.
const MOVE: usize = 0;
const LOADNIL: usize = 3;
const GETUPVAL: usize = 4;
const GETGLOBAL: usize = 5;
const GETTABLE: usize = 6;
const SETGLOBAL: usize = 7;
const SETUPVAL: usize = 8;
const SETTABLE: usize = 9;
const JMP: usize = 22;
const TEST: usize = 26;
const CALL: usize = 28;
const TAILCALL: usize = 29;
const RETURN: usize = 30;
const TFORLOOP: usize = 33;
const SETLIST: usize = 34;
const CLOSE: usize = 35;
const CLOSURE: usize = 36;
const VARARG: usize = 37;

/// A compiled function.
struct Prototype<'a> {
    upvalue_count: usize,
    code: Vec<usize>,
    /// Strings end with a NUL. Other constants are empty.
    constants: Vec<&'a [u8]>,
    children: Vec<Self>,
    /// The line of each instruction.
    lines: Vec<usize>,
}

/// What a register holds.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// The value of a top-level variable, or an element of it.
    TopLevel,
    /// The global `table`.
    TableLibrary,
    /// A built-in function that changes its first argument.
    Mutator,
    Other,
}

/// Returns the first line on which a function of a compiled library changes a top-level variable, or a table in one.
pub(crate) fn find_write(bytecode: &[u8]) -> Option<usize> {
    let main = BytecodeReader(bytecode.get(HEADER_BYTES..)?).prototype()?;
    main.children.iter().find_map(|it| it.find_write(&vec![true; it.upvalue_count]))
}

impl Prototype<'_> {
    /// `is_top_level` says for each upvalue whether it is a top-level variable. The compiler limits the depth of the recursion.
    fn find_write(&self, is_top_level: &[bool]) -> Option<usize> {
        let is_top_level = |upvalue: usize| is_top_level.get(upvalue) == Some(&true);
        let is_named = |constant: usize, name: &[u8]| self.constants.get(constant) == Some(&name);
        // An operand has at most 9 bits.
        let mut registers = [Origin::Other; 512];
        let mut code = self.code.iter().zip(&self.lines);
        while let Some((&word, &line)) = code.next() {
            let (a, b, c, bx) = (word >> 6 & 0xff, word >> 23, word >> 14 & 0x1ff, word >> 14);
            match word & 0x3f {
                SETUPVAL if is_top_level(b) => return Some(line),
                SETTABLE if registers[a] == Origin::TopLevel => return Some(line),
                CALL | TAILCALL if registers[a..a + 2] == [Origin::Mutator, Origin::TopLevel] => {
                    return Some(line);
                }
                GETUPVAL if is_top_level(b) => registers[a] = Origin::TopLevel,
                GETGLOBAL if is_named(bx, b"table\0") => registers[a] = Origin::TableLibrary,
                GETGLOBAL if is_named(bx, b"rawset\0") => registers[a] = Origin::Mutator,
                GETTABLE
                    if registers[b] == Origin::TableLibrary
                        && c >= 256
                        && (is_named(c - 256, b"insert\0") || is_named(c - 256, b"remove\0")) =>
                {
                    registers[a] = Origin::Mutator
                }
                MOVE | GETTABLE => registers[a] = registers[b],
                CLOSURE => {
                    let child = self.children.get(bx)?;
                    // One pseudo-instruction for each upvalue says where it comes from.
                    let sources = code.by_ref().take(child.upvalue_count);
                    let upvalues: Vec<_> = sources
                        .map(|(word, _)| word & 0x3f == GETUPVAL && is_top_level(word >> 23))
                        .collect();
                    if let Some(line) = child.find_write(&upvalues) {
                        return Some(line);
                    }
                    registers[a] = Origin::Other;
                }
                // The next word is an operand.
                SETLIST if c == 0 => _ = code.next(),
                CALL | TFORLOOP | VARARG => registers[a..].fill(Origin::Other),
                LOADNIL => registers.get_mut(a..=b)?.fill(Origin::Other),
                SETGLOBAL | SETUPVAL | SETTABLE | JMP..=TEST | RETURN | SETLIST | CLOSE => {}
                _ => registers[a] = Origin::Other,
            }
        }
        None
    }
}

/// Reads what `lua_dump` has written on this machine.
struct BytecodeReader<'a>(&'a [u8]);

impl<'a> BytecodeReader<'a> {
    fn prototype(&mut self) -> Option<Prototype<'a>> {
        let (_source, _first_and_last_line) = (self.string()?, self.bytes(8)?);
        let upvalue_count = self.bytes(4)?[0].into();
        let (code, constants) = (self.list(Self::integer)?, self.list(Self::constant)?);
        let (children, lines) = (self.list(Self::prototype)?, self.list(Self::integer)?);
        let _locals = self.list(|it| it.string().and(it.bytes(8)))?;
        let _upvalue_names = self.list(Self::string)?;
        Some(Prototype { upvalue_count, code, constants, children, lines })
    }

    fn constant(&mut self) -> Option<&'a [u8]> {
        // The types are nil, boolean, number and string.
        let length = match self.bytes(1)? {
            [0] => 0,
            [1] => 1,
            [3] => 8,
            _ => return self.string(),
        };
        self.bytes(length).map(|_| &[][..])
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.integer()?).map(|_| item(self)).collect()
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::from_ne_bytes(self.bytes(size_of::<usize>())?.try_into().ok()?);
        self.bytes(length)
    }

    fn integer(&mut self) -> Option<usize> {
        Some(u32::from_ne_bytes(self.bytes(4)?.try_into().ok()?) as usize)
    }

    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn writes_to_top_level_variables_are_found_and_others_are_not() {
        let lua = mlua::Lua::new();
        let find = |body: &str| {
            let code = format!(
                "local n, t = 0.5, {{a = {{}}, b = true, c = nil}} t.d = 1 n = 2\nlocal function f(k) {body} end"
            );
            super::find_write(&lua.load(code).into_function().unwrap().dump(false))
        };
        for body in [
            "n = n + 1",
            "t[k] = 1",
            "t.a.b = 1",
            "local u = t if u then u.x = 1 end",
            "table.insert(t, tostring(k))",
            "return table.remove(t.a)",
            "rawset(t, k, 1)",
            "pcall(function() n = 1 end)",
        ] {
            assert_eq!(find(body), Some(2), "{body}");
        }
        for body in [
            "return n + t[k]",
            "local n = n n = 1",
            "k[1] = t",
            "t.insert(n, 1)",
            "local u = {n} u[n] = t table.insert(u, t)",
            "local m = 0 pcall(function() m = n end)",
            "local a, b = t.f(t) a.x = 1 b.x = 1",
            "g(t, t, t, t, t) for _, v in ipairs(k) do v.x = 1 end",
        ] {
            assert_eq!(find(body), None, "{body}");
        }
    }
}
