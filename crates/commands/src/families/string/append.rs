//! APPEND key value
//!
//! Appends to a string, which is created when there is none. Returns its new length in bytes; a deadline stays.
//!
//! > APPEND log one
//! (integer) 3
//! > APPEND log two
//! (integer) 6
//! > GET log
//! "onetwo"

use crate::api::prelude::*;
use crate::families::string::STRING_BYTES_MAX;

pub(crate) const SPEC: Spec = Spec {
    name: "append",
    summary: "Appends to the string value of a key.",
    since: "2.0.0",
    group: Group::String,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::INSERT),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let suffix = args.at(2);
    let old = cx.strlen(key)?;
    check_length(old.unwrap_or_default(), suffix.len())?;
    check_growth(cx, old.unwrap_or_default(), old.unwrap_or_default() + suffix.len())?;
    let length = match old {
        None if args.shared(2).is_some() => {
            cx.put_arg(key, args, 2, Expiry::Never);
            suffix.len()
        }
        _ => {
            let cost = cx.string_write_cost(key, old.unwrap_or_default(), suffix.len());
            cx.budget(cost)?;
            cx.append(key, suffix)
        }
    };
    reply.integer(length as i64);
    Ok(())
}

/// Refuses a string that would be longer than the longest one.
pub(super) fn check_length(length: usize, added: usize) -> Outcome {
    match length.checked_add(added) {
        Some(length) if length <= STRING_BYTES_MAX => Ok(()),
        _ => Err(Error::StringTooLong),
    }
}

/// Refuses a string that would grow from `before` to `after` bytes, if that is more than the node's buffer budget allows.
pub(super) fn check_growth(cx: &Context<'_>, before: usize, after: usize) -> Outcome {
    let bytes_max = cx.string_bytes_max();
    if after <= before || after as u64 <= bytes_max {
        return Ok(());
    }
    Err(Error::Restriction(format!(
        "ERR the string would be longer than {bytes_max} bytes. Use several keys, give the node more memory, or lower 'maxmemory' to leave more for buffers"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_of_512_mib_is_the_longest() {
        assert_eq!(check_length(STRING_BYTES_MAX - 1, 1), Ok(()));
        assert_eq!(check_length(STRING_BYTES_MAX, 0), Ok(()));
        assert_eq!(check_length(STRING_BYTES_MAX, 1), Err(Error::StringTooLong));
        assert_eq!(check_length(1, usize::MAX), Err(Error::StringTooLong));
    }
}
