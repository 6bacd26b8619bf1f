//! BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL] SET type offset value | INCRBY type offset increment ...],
//! BITFIELD_RO key [GET type offset ...]
//!
//! Treats a string as an array of integers of any length. A type is `i` or `u` and the number of bits: `i5` has a sign, `u12`
//! has none. An offset counts bits, with `#` before it integers of that type. SET returns the old value, INCRBY the new one.
//! OVERFLOW says what the operations after it do with a value that does not fit: WRAP drops its high bits, SAT takes the
//! nearest one that fits, and FAIL returns null and writes nothing.
//!
//! > BITFIELD stats SET u8 #0 200 INCRBY u8 #1 5 GET u4 0
//! 1) (integer) 0
//! 2) (integer) 5
//! 3) (integer) 12
//! > BITFIELD stats OVERFLOW SAT INCRBY u8 #0 100 OVERFLOW FAIL INCRBY u8 #0 1
//! 1) (integer) 255
//! 2) (nil)
//! > BITFIELD_RO stats GET i8 0
//! 1) (integer) -1

use super::integer::{IntegerType, Overflow};
use super::{checked_offset, parse_offset};
use crate::api::prelude::*;
use crate::families::string::overwrite::overwrite;

pub(crate) const BITFIELD: Spec = Spec {
    name: "bitfield",
    summary: "Reads and changes integers at given bit offsets in a string.",
    since: "3.2.0",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::ACCESS)
        .and(Flags::UPDATE)
        .and(Flags::VARIABLE),
    run: Run::Keys(run),
    extras: &Extras {
        key_access: Some(key_access),
        events: EventRule::Named("setbit"),
        misses: MissRule::If(|args, _| !writes(args)),
        ..Extras::NONE
    },
};

pub(crate) const BITFIELD_RO: Spec = Spec {
    name: "bitfield_ro",
    summary: "Reads integers at given bit offsets in a string.",
    since: "6.0.0",
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(run_read_only),
    extras: &Extras::NONE,
    ..BITFIELD
};

/// One operation on one integer.
struct BitfieldOperation {
    integer: IntegerType,
    /// Position of its first bit.
    offset: usize,
    action: BitfieldAction,
    overflow: Overflow,
}

enum BitfieldAction {
    Get,
    Set(i64),
    Increment(i64),
}

/// Returns what a request does to its key.
fn key_access(args: Args<'_>) -> Flags {
    if writes(args) { Flags::ACCESS.and(Flags::UPDATE) } else { Flags::READ.and(Flags::ACCESS) }
}

/// Returns whether a request has an operation that writes.
fn writes(args: Args<'_>) -> bool {
    args.iter()
        .skip(2)
        .any(|it| it.eq_ignore_ascii_case(b"set") || it.eq_ignore_ascii_case(b"incrby"))
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let operations = parse(args)?;
    let writes = operations.iter().filter(|it| !matches!(it.action, BitfieldAction::Get));
    let Some(last_bit) = writes.map(|it| it.offset + it.integer.bits() - 1).max() else {
        read(cx, key, &operations, reply)?;
        cx.discard_change_events();
        return Ok(());
    };
    cx.decompress(key);
    let length = cx.strlen(key)?.unwrap_or(0);
    // The string grows even if all operations fail then.
    let grows = last_bit / 8 >= length;
    if grows {
        overwrite(cx, key, last_bit / 8, &[0])?;
    }
    let mut changes = false;
    reply.array(operations.len());
    for BitfieldOperation { integer, offset, action, overflow } in operations {
        let value = cx.string(key)?.unwrap_or_default();
        let old = integer.read(value, offset);
        let (new, returns_new) = match action {
            BitfieldAction::Get => {
                reply.integer(old);
                continue;
            }
            BitfieldAction::Set(new) => (integer.fit(integer.of_argument(new), overflow), false),
            BitfieldAction::Increment(by) => {
                (integer.fit(i128::from(old) + i128::from(by), overflow), true)
            }
        };
        let Some(new) = new else {
            reply.null();
            continue;
        };
        reply.integer(if returns_new { new } else { old });
        changes |= grows || new != old;
        if new != old {
            let bytes = integer.bytes_with(value, offset, new);
            overwrite(cx, key, offset / 8, &bytes)?;
        }
    }
    if !changes {
        cx.discard_change_events();
    }
    Ok(())
}

fn run_read_only(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let operations = parse(args)?;
    if operations.iter().any(|it| !matches!(it.action, BitfieldAction::Get)) {
        return Err(Error::other("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    read(cx, args.at(1), &operations, reply)
}

/// Replies to operations that are all GET.
fn read(
    cx: &mut Context<'_>,
    key: &[u8],
    operations: &[BitfieldOperation],
    reply: &mut Reply<'_>,
) -> Outcome {
    let value = cx.string(key)?.unwrap_or_default();
    reply.array(operations.len());
    operations.iter().for_each(|it| reply.integer(it.integer.read(value, it.offset)));
    Ok(())
}

/// Reads the operations.
fn parse(args: Args<'_>) -> Result<Vec<BitfieldOperation>, Error> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut at = 2;
    while let Some(name) = args.get(at) {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let follow = args.len() - at - 1;
        if is("overflow") && follow >= 1 {
            overflow = parse_overflow(args.at(at + 1))?;
            at += 2;
            continue;
        }
        let changes = (is("set") || is("incrby")) && follow >= 3;
        let reads = is("get") && follow >= 2;
        if !(changes || reads) {
            return Err(Error::Syntax);
        }
        let integer = IntegerType::parse(args.at(at + 1)).ok_or_else(|| {
            let text = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
            Error::other(text)
        })?;
        let offset = match args.at(at + 2) {
            [b'#', number @ ..] => {
                let bits = integer.bits() as i64;
                checked_offset(parse_integer(number).and_then(|number| number.checked_mul(bits)))?
            }
            number => parse_offset(number)?,
        };
        let number = || parse_integer(args.at(at + 3)).ok_or(Error::NotAnInteger);
        let action = match () {
            () if !changes => BitfieldAction::Get,
            () if is("set") => BitfieldAction::Set(number()?),
            () => BitfieldAction::Increment(number()?),
        };
        operations.push(BitfieldOperation { integer, offset, action, overflow });
        at += if changes { 4 } else { 3 };
    }
    Ok(operations)
}

fn parse_overflow(word: &[u8]) -> Result<Overflow, Error> {
    let is = |known: &str| word.eq_ignore_ascii_case(known.as_bytes());
    match () {
        () if is("wrap") => Ok(Overflow::Wrap),
        () if is("sat") => Ok(Overflow::Saturate),
        () if is("fail") => Ok(Overflow::Fail),
        () => Err(Error::other("ERR Invalid OVERFLOW type specified")),
    }
}
