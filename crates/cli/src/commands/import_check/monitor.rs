//! Parses the output of MONITOR with bounded memory. A line reads `+1700000000.000001 [0 10.0.0.7:51234] "SET" "key" "\x00"`.

use annulet_commands::OwnedArgs;

/// Arguments are cut to this many bytes. Only keys and options matter, and a value may have 512 MiB.
pub(super) const ARG_BYTES_MAX: usize = 4096;
/// Further arguments of a command are dropped once it takes this much memory, in bytes.
pub(super) const COMMAND_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The text before the first argument is cut to this many bytes.
const HEAD_BYTES_MAX: usize = 256;

/// One command that the source has run.
pub(super) struct ObservedCommand {
    pub(super) db: u16,
    /// `HOST:PORT`, `unix:PATH`, or `lua` for a command of a script.
    pub(super) client: String,
    /// The name and the arguments; never empty.
    pub(super) args: OwnedArgs,
    /// Whether arguments were dropped.
    pub(super) is_truncated: bool,
}

/// One line on a connection that has sent MONITOR.
pub(super) enum MonitorLine {
    Command(ObservedCommand),
    /// An error reply to a request on that connection.
    Reply,
    Malformed,
}

/// What the next byte of a line belongs to.
#[derive(Clone, Copy, Default)]
enum LinePosition {
    #[default]
    Head,
    BetweenArgs,
    Arg,
    Escape,
    FirstHexDigit,
    SecondHexDigit(u8),
}

/// The part of a line that has arrived so far.
#[derive(Default)]
pub(super) struct MonitorParser {
    position: LinePosition,
    head: Vec<u8>,
    arg: Vec<u8>,
    args: OwnedArgs,
    is_truncated: bool,
}

impl MonitorParser {
    /// Consumes `input` up to the end of a line, and returns that line. Returns `None` if all input is consumed before.
    pub(super) fn next_line(&mut self, input: &mut &[u8]) -> Option<MonitorLine> {
        loop {
            match *input.split_off_first()? {
                b'\n' => return Some(std::mem::take(self).finish()),
                byte => self.position = self.step(byte),
            }
        }
    }

    fn step(&mut self, byte: u8) -> LinePosition {
        use LinePosition::{Arg, BetweenArgs, Escape, FirstHexDigit, Head, SecondHexDigit};
        let digit = || char::from(byte).to_digit(16).unwrap_or(0) as u8;
        let decoded = match (self.position, byte) {
            (Head | BetweenArgs, b'"') => return Arg,
            (Head, _) => {
                self.head.extend((self.head.len() < HEAD_BYTES_MAX).then_some(byte));
                return Head;
            }
            (BetweenArgs, _) => return BetweenArgs,
            (Arg, b'"') => {
                self.is_truncated |= self.args.memory_bytes() >= COMMAND_BYTES_MAX;
                if !self.is_truncated {
                    self.args.push(&self.arg);
                }
                self.arg.clear();
                return BetweenArgs;
            }
            (Arg, b'\\') => return Escape,
            (Escape, b'x') => return FirstHexDigit,
            (Escape, b'n') => b'\n',
            (Escape, b'r') => b'\r',
            (Escape, b't') => b'\t',
            (Escape, b'a') => 0x07,
            (Escape, b'b') => 0x08,
            (Arg | Escape, _) => byte,
            (FirstHexDigit, _) => return SecondHexDigit(digit()),
            (SecondHexDigit(high), _) => high * 16 + digit(),
        };
        if self.arg.len() < ARG_BYTES_MAX {
            self.arg.push(decoded);
        }
        Arg
    }

    fn finish(self) -> MonitorLine {
        let Self { position, head, args, is_truncated, .. } = self;
        if head.starts_with(b"-") {
            return MonitorLine::Reply;
        }
        let head = String::from_utf8_lossy(&head);
        let origin = head.split_once('[').and_then(|it| it.1.strip_suffix("] ")?.split_once(' '));
        match (position, origin.map(|(db, client)| (db.parse(), client.to_owned()))) {
            (LinePosition::BetweenArgs, Some((Ok(db), client))) => {
                MonitorLine::Command(ObservedCommand { db, client, args, is_truncated })
            }
            _ => MonitorLine::Malformed,
        }
    }
}
