//! Reads and writes what `lua_dump` of Lua 5.1 has written on this machine.

const HEADER_BYTES: usize = 12;

// The types of constants.
const NIL: u8 = 0;
const BOOLEAN: u8 = 1;
const NUMBER: u8 = 3;
const STRING: u8 = 4;

/// A compiled function.
pub(super) struct Prototype<'a> {
    /// The source, the lines and the numbers of upvalues and parameters, encoded.
    head: &'a [u8],
    pub(super) first_line: u32,
    pub(super) register_count: u32,
    pub(super) code: Vec<u32>,
    /// The constants of the compiler, each encoded with its type.
    constants: Vec<&'a [u8]>,
    /// The strings that follow those constants.
    added_constants: Vec<Vec<u8>>,
    pub(super) children: Vec<Self>,
    /// The line of each instruction.
    pub(super) lines: Vec<u32>,
    pub(super) locals: Vec<LocalVariable<'a>>,
    pub(super) upvalue_names: Vec<&'a [u8]>,
}

/// A local variable, as error messages name it.
pub(super) struct LocalVariable<'a> {
    name: &'a [u8],
    /// The first instruction of its scope, and the first one behind it.
    pub(super) scope: [u32; 2],
}

/// Returns the header and the main function of a dump; `None` if it is cut short.
pub(super) fn read(dump: &[u8]) -> Option<(&[u8], Prototype<'_>)> {
    let mut reader = DumpReader(dump);
    Some((reader.take(HEADER_BYTES)?, reader.function()?))
}

impl Prototype<'_> {
    pub(super) fn constant_count(&self) -> u32 {
        (self.constants.len() + self.added_constants.len()) as u32
    }

    /// Adds a string to the constants unless it was added before, and returns its index.
    pub(super) fn add_constant(&mut self, text: &[u8]) -> u32 {
        let added = &mut self.added_constants;
        let position = added.iter().position(|it| it == text).unwrap_or_else(|| {
            added.push(text.to_vec());
            added.len() - 1
        });
        (self.constants.len() + position) as u32
    }

    /// Returns the length of the longest constant of this function and those within it, in bytes.
    pub(super) fn longest_constant_bytes(&self) -> usize {
        let own = self.constants.iter().map(|constant| constant.len());
        own.chain(self.children.iter().map(Self::longest_constant_bytes)).max().unwrap_or(0)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.head);
        out.push(self.register_count as u8);
        write_list(out, &self.code, |word, out| out.extend(word.to_ne_bytes()));
        out.extend(self.constant_count().to_ne_bytes());
        self.constants.iter().for_each(|constant| out.extend(*constant));
        for text in &self.added_constants {
            out.push(STRING);
            write_string(out, text);
        }
        write_list(out, &self.children, Self::write);
        write_list(out, &self.lines, |line, out| out.extend(line.to_ne_bytes()));
        write_list(out, &self.locals, |local, out| {
            write_string(out, local.name);
            out.extend(local.scope.map(u32::to_ne_bytes).as_flattened());
        });
        write_list(out, &self.upvalue_names, |name, out| write_string(out, name));
    }
}

fn write_list<T>(out: &mut Vec<u8>, items: &[T], write: impl Fn(&T, &mut Vec<u8>)) {
    out.extend((items.len() as u32).to_ne_bytes());
    items.iter().for_each(|item| write(item, out));
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    out.extend((text.len() + 1).to_ne_bytes());
    out.extend(text);
    out.push(0);
}

/// The bytes of a dump that have not been read yet.
struct DumpReader<'a>(&'a [u8]);

impl<'a> DumpReader<'a> {
    /// Reads a function and those in it. The compiler limits the depth of the recursion.
    fn function(&mut self) -> Option<Prototype<'a>> {
        let start = self.0;
        let _source = self.string()?;
        let first_line = self.integer()?;
        let _last_line_and_counts = self.take(7)?;
        Some(Prototype {
            head: self.since(start),
            first_line,
            register_count: self.take(1)?[0].into(),
            code: self.list(Self::integer)?,
            constants: self.list(Self::constant)?,
            added_constants: Vec::new(),
            children: self.list(Self::function)?,
            lines: self.list(Self::integer)?,
            locals: self.list(|it| {
                Some(LocalVariable { name: it.string()?, scope: [it.integer()?, it.integer()?] })
            })?,
            upvalue_names: self.list(Self::string)?,
        })
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.integer()?).map(|_| read(self)).collect()
    }

    fn constant(&mut self) -> Option<&'a [u8]> {
        let start = self.0;
        match self.take(1)? {
            [NIL] => self.take(0),
            [BOOLEAN] => self.take(1),
            [NUMBER] => self.take(8),
            _ => self.string(),
        }?;
        Some(self.since(start))
    }

    /// Returns a string without its final NUL byte.
    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::from_ne_bytes(self.take(size_of::<usize>())?.try_into().ok()?);
        self.take(length)?.get(..length.saturating_sub(1))
    }

    fn integer(&mut self) -> Option<u32> {
        Some(u32::from_ne_bytes(self.take(4)?.try_into().ok()?))
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    /// Returns what has been read since the unread bytes were `start`.
    fn since(&self, start: &'a [u8]) -> &'a [u8] {
        &start[..start.len() - self.0.len()]
    }
}
