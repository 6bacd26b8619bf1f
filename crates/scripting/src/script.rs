//! The text of a script, its SHA1, and the flags in its first line.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use annulet_resp::Error;
use sha1::Digest;

/// Longest text of a script, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 4 << 20;
/// The comment by which a library accepts that its variables do not outlive a call.
pub(crate) const STATELESS_COMMENT: &str = "-- annulet: stateless";

/// The SHA1 of a script's text, by which `EVALSHA` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sha1([u8; 20]);

impl Sha1 {
    /// Computes the SHA1 of `text`.
    pub fn of(text: &[u8]) -> Self {
        Self(sha1::Sha1::digest(text).into())
    }

    /// Reads 40 hexadecimal digits in either case. `None` for anything else.
    pub fn from_hex(hex: &[u8]) -> Option<Self> {
        let digits: &[u8; 40] = hex.try_into().ok()?;
        // Without branches, so that the compiler vectorizes it: each EVALSHA comes here twice.
        let is_valid =
            digits.iter().fold(true, |is_valid, digit| is_valid & digit.is_ascii_hexdigit());
        let values = digits.map(|digit| (digit & 0x0f) + 9 * (digit >> 6));
        is_valid.then(|| Self(std::array::from_fn(|at| values[2 * at] << 4 | values[2 * at + 1])))
    }
}

/// 40 hexadecimal digits in lower case.
impl fmt::Display for Sha1 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// What a script declares in its first line: `#!lua flags=no-writes,allow-oom`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags {
    /// Whether the script has a line with flags. Without one it may do what any of its commands may do.
    pub are_declared: bool,
    /// `no-writes`: write commands are refused.
    pub no_writes: bool,
    /// `allow-oom`: runs above the memory limit as well.
    pub allow_oom: bool,
    /// `allow-stale`: runs on a replica without its master as well.
    pub allow_stale: bool,
    /// `no-cluster`: refused in cluster mode.
    pub no_cluster: bool,
    /// `allow-cross-slot-keys`: may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl ScriptFlags {
    /// Returns the declared flags with these names, of which empty ones are skipped; `None` if one is unknown.
    pub fn of_names<'a>(names: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut flags = Self { are_declared: true, ..Self::default() };
        for name in names.filter(|name| !name.is_empty()) {
            *flag_of(&mut flags, name).ok()? = true;
        }
        Some(flags)
    }

    /// Returns the names of the flags that are set.
    pub fn names(mut self) -> Vec<&'static str> {
        self.by_name().into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }

    fn by_name(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("no-writes", &mut self.no_writes),
            ("allow-oom", &mut self.allow_oom),
            ("allow-stale", &mut self.allow_stale),
            ("no-cluster", &mut self.no_cluster),
            ("allow-cross-slot-keys", &mut self.allow_cross_slot_keys),
        ]
    }
}

/// A run that computes for longer is a long one, in microseconds.
const SHORT_MICROS_MAX: u64 = 4_000;
/// Number of runs after a long one that are expected to be long, too.
const EXPECTED_AFTER_LONG: u32 = 16;
/// Number of calls of a function that are expected to be long after its library was too slow to load.
const EXPECTED_AFTER_SLOW_LOAD: u32 = 4096;
/// A long load of a library is paid off by this many calls without one.
const CALLS_PER_LOAD_MIN: u32 = 256;
/// Calls are expected to be long when eight loads have not been paid off.
const LOAD_DEBT_MAX: u32 = 8 * CALLS_PER_LOAD_MIN;

/// A script whose first line is valid; its Lua is not checked. Threads share it, and each compiles it.
#[derive(Debug)]
pub struct Script {
    text: Arc<[u8]>,
    /// If the text is that of a library, the function to call; empty while the library is loaded.
    function: Option<Box<str>>,
    /// Whether the text is that of a library whose functions must not change its variables.
    pub(crate) refuses_changes: bool,
    /// Whether the text contains `unpack`, by which a command may get thousands of arguments.
    pub(crate) uses_unpack: bool,
    /// Where the Lua begins: at the end of the line with the flags, so that lines are counted from 1.
    body_start: usize,
    sha1: Sha1,
    flags: ScriptFlags,
    /// Number of short runs until the script is expected to be short.
    on_trial: AtomicU32,
    /// The number of calls that have yet to pay off the long loads of its library.
    load_debt: AtomicU32,
}

impl Script {
    /// Reads the flags of a script. [`Engine::check`](crate::Engine::check) checks the Lua behind them.
    ///
    /// # Errors
    /// When the text is longer than 4 MiB, or when it begins with `#!` and the rest of that line is unknown.
    pub fn new(text: &[u8]) -> Result<Self, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::Restriction(format!(
                "ERR Script is longer than {TEXT_BYTES_MAX} bytes"
            )));
        }
        let (flags, body_start) = match text.starts_with(b"#!") {
            true => parse_shebang(text)?,
            false => (ScriptFlags::default(), 0),
        };
        Ok(Self::with_flags(text, body_start, flags))
    }

    fn with_flags(text: &[u8], body_start: usize, flags: ScriptFlags) -> Self {
        Self {
            text: text.into(),
            function: None,
            refuses_changes: false,
            uses_unpack: uses_unpack(text),
            body_start,
            sha1: Sha1::of(text),
            flags,
            on_trial: AtomicU32::new(0),
            load_debt: AtomicU32::new(0),
        }
    }

    /// Returns the script that loads a library, whose Lua begins at `body_start`.
    pub(crate) fn of_library(code: &[u8], body_start: usize) -> Self {
        Self {
            function: Some("".into()),
            refuses_changes: !code
                .split(|byte| *byte == b'\n')
                .any(|line| line.trim_ascii() == STATELESS_COMMENT.as_bytes()),
            ..Self::with_flags(code, body_start, ScriptFlags::default())
        }
    }

    /// Returns the script that calls a function of this library. Both share the text and its compiled form.
    pub(crate) fn for_function(&self, name: &str, flags: ScriptFlags) -> Self {
        Self {
            text: Arc::clone(&self.text),
            function: Some(name.into()),
            flags,
            on_trial: AtomicU32::new(0),
            load_debt: AtomicU32::new(0),
            ..*self
        }
    }

    /// Returns the name of the function to call, if the text is that of a library.
    pub(crate) fn function(&self) -> Option<&str> {
        self.function.as_deref()
    }

    /// Returns the whole text of the script.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Returns the SHA1 of the text.
    pub fn sha1(&self) -> Sha1 {
        self.sha1
    }

    /// Returns what the first line declares.
    pub fn flags(&self) -> ScriptFlags {
        self.flags
    }

    /// Returns whether the next run may take long: the script has taken long lately.
    pub fn may_take_long(&self) -> bool {
        self.on_trial.load(Relaxed) > 0
    }

    /// Notes for how long a run has computed, in microseconds.
    pub fn note_run(&self, micros: u64) {
        let before = self.on_trial.load(Relaxed);
        let after = match micros {
            0..=SHORT_MICROS_MAX => before.saturating_sub(1),
            _ => before.saturating_sub(1).max(EXPECTED_AFTER_LONG),
        };
        if after != before {
            self.on_trial.store(after, Relaxed);
        }
    }

    /// Notes that the library of this function could not be loaded within the limits of a responsive thread.
    pub fn note_slow_load(&self) {
        self.on_trial.store(EXPECTED_AFTER_SLOW_LOAD, Relaxed);
    }

    /// Notes for how long a run has loaded its library, in microseconds. Each thread has to load it once. But a library that is too large
    /// to keep, or whose changes cannot be undone, is loaded again and again, and then its calls count as long.
    pub fn note_load(&self, micros: u64) {
        let before = self.load_debt.load(Relaxed);
        let after = match micros {
            0..=SHORT_MICROS_MAX => before.saturating_sub(1),
            _ => (before + CALLS_PER_LOAD_MIN).min(LOAD_DEBT_MAX),
        };
        if after != before {
            self.load_debt.store(after, Relaxed);
        }
        if after == LOAD_DEBT_MAX {
            self.note_slow_load();
        }
    }

    /// Returns the part that is Lua.
    pub(crate) fn body(&self) -> &[u8] {
        &self.text[self.body_start..]
    }
}

fn uses_unpack(text: &[u8]) -> bool {
    memchr::memmem::find(text, b"unpack").is_some()
}

fn parse_shebang(text: &[u8]) -> Result<(ScriptFlags, usize), Error> {
    let end = text.iter().position(|&byte| byte == b'\n');
    let end = end.ok_or_else(|| error("Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(error(format!("Unexpected engine in script shebang: {engine}")));
    }
    let mut flags = ScriptFlags { are_declared: true, ..ScriptFlags::default() };
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(error(format!("Unknown lua shebang option: {word}")));
        };
        for name in names.split(',').filter(|_| !names.is_empty()) {
            *flag_of(&mut flags, name)? = true;
        }
    }
    Ok((flags, end))
}

fn flag_of<'f>(flags: &'f mut ScriptFlags, name: &str) -> Result<&'f mut bool, Error> {
    let flag =
        flags.by_name().into_iter().find_map(|(known, flag)| (known == name).then_some(flag));
    flag.ok_or_else(|| error(format!("Unexpected flag in script shebang: {name}")))
}

/// Returns an error reply with the code `ERR`.
pub(crate) fn error(text: impl fmt::Display) -> Error {
    Error::Other(format!("ERR {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sha1_reads_back_in_either_case() {
        let sha1 = Sha1::of(b"");
        assert_eq!(sha1.to_string(), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
        assert_eq!(Sha1::from_hex(sha1.to_string().to_uppercase().as_bytes()), Some(sha1));
        assert_eq!(Sha1::from_hex(b"da39a3ee5e6b4b0d3255bfef95601890afd8070"), None);
        assert_eq!(Sha1::from_hex(b"ga39a3ee5e6b4b0d3255bfef95601890afd80709"), None);
    }

    #[test]
    fn flags_are_read_from_the_first_line() {
        let script = Script::new(b"#!lua flags=no-writes,allow-oom\nreturn 1").unwrap();
        assert_eq!(script.body(), b"\nreturn 1");
        let flags = script.flags();
        assert!(flags.are_declared && flags.no_writes && flags.allow_oom && !flags.no_cluster);
        assert_eq!(Script::new(b"return 1").unwrap().flags(), ScriptFlags::default());
    }

    #[test]
    fn unknown_first_lines_are_refused() {
        for (text, expected) in [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!lux\n", "ERR Unexpected engine in script shebang: #!lux"),
            ("#!lua flags=foo\n", "ERR Unexpected flag in script shebang: foo"),
            ("#!lua flags=no-writes,\n", "ERR Unexpected flag in script shebang: "),
            ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
        ] {
            assert_eq!(Script::new(text.as_bytes()).unwrap_err().to_string(), expected);
        }
    }
}
