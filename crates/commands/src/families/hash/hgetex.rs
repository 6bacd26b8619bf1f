//! HGETEX key [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | PERSIST] FIELDS count field [field ...],
//! HGETDEL key FIELDS count field [field ...]
//!
//! Returns the values of fields of a hash, null where there is none. HGETEX also sets how long the fields will live, or removes
//! their deadlines with PERSIST; HGETDEL removes them.
//!
//! > HSET user name Ada token x
//! (integer) 2
//! > HGETEX user EX 100 FIELDS 2 token nothing
//! 1) "x"
//! 2) (nil)
//! > HTTL user FIELDS 1 token
//! 1) (integer) 100
//! > HGETDEL user FIELDS 1 token
//! 1) "x"
//! > HGETEX user FIELDS 2 token name
//! 1) (nil)
//! 2) "Ada"

use annulet_store::value::{Hash, HashEdit};

use super::fields;
use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const HGETEX: Spec = Spec {
    name: "hgetex",
    summary: "Returns the values of fields of a hash and changes their expiry times.",
    since: "8.0.0",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::ACCESS).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| get_and(cx, args, reply, parse)),
    extras: &Extras {
        events: EventRule::FieldDeadline,
        deadline: DeadlineRule::OptionFrom(2),
        ..Extras::NONE
    },
};

pub(crate) const HGETDEL: Spec = Spec {
    name: "hgetdel",
    summary: "Returns the values of fields of a hash and removes the fields.",
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| get_and(cx, args, reply, |_, _| Ok((TtlOption::Remove, 2)))),
    extras: &Extras { events: EventRule::Named("hdel"), ..Extras::NONE },
    ..HGETEX
};

/// The change of a field whose value has been returned.
#[derive(Clone, Copy)]
enum TtlOption {
    Nothing,
    Remove,
    SetDeadline(Option<UnixMillis>),
}

/// Returns what the options of HGETEX ask for, and where the word FIELDS has to be.
fn parse(args: Args<'_>, now: UnixMillis) -> Result<(TtlOption, usize), Error> {
    let option = args.at(2);
    if option.eq_ignore_ascii_case(b"persist") {
        return Ok((TtlOption::SetDeadline(None), 3));
    }
    let Some(kind) = ExpiryFormat::from_option(option) else { return Ok((TtlOption::Nothing, 2)) };
    let deadline = fields::deadline(kind, args.at(3), now, HGETEX.name)?;
    let then =
        if deadline <= now { TtlOption::Remove } else { TtlOption::SetDeadline(Some(deadline)) };
    Ok((then, 4))
}

fn get_and(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    parse: impl FnOnce(Args<'_>, UnixMillis) -> Result<(TtlOption, usize), Error>,
) -> Outcome {
    let now = cx.now();
    // A key of another type is refused before anything else is.
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let (then, fields_at) = parse(args, now)?;
    let fields =
        fields::fields(args, fields_at, "ERR Number of fields must be a positive integer")?;
    let found = args.iter().skip(fields_at + 2).filter_map(|field| hash.view().field(now, field));
    reply.check_room(found.map(|field| Reply::bulk_bytes(field.value)).sum())?;
    reply.array(fields.len());
    for field in fields {
        let Some(found) = hash.view().field(now, field) else {
            reply.null();
            continue;
        };
        reply.bulk(found.value);
        match then {
            TtlOption::Remove => _ = hash.apply(HashEdit::Remove { field }),
            TtlOption::SetDeadline(deadline) if deadline != found.deadline => {
                hash.apply(HashEdit::SetDeadline { field, deadline });
            }
            TtlOption::SetDeadline(_) | TtlOption::Nothing => {}
        }
    }
    Ok(())
}
