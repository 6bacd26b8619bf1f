//! HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | KEEPTTL] FIELDS count field value
//! [field value ...]
//!
//! Sets fields of a hash and how long they will live: as long as the hash without an option, as long as before with KEEPTTL. Returns
//! 1, or 0 when nothing was set: with FNX one of the fields exists, with FXX one does not.
//!
//! > HSETEX user EX 100 FIELDS 2 token x name Ada
//! (integer) 1
//! > HSETEX user FNX FIELDS 2 token y age 36
//! (integer) 0
//! > HSETEX user KEEPTTL FIELDS 1 token y
//! (integer) 1
//! > HTTL user FIELDS 1 token
//! 1) (integer) 100
//! > HSETEX user FIELDS 1 token z
//! (integer) 1
//! > HTTL user FIELDS 1 token
//! 1) (integer) -1

use annulet_store::value::{Hash, HashEdit};

use super::fields;
use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;
use crate::api::replay::move_fields_last;

pub(crate) const SPEC: Spec = Spec {
    name: "hsetex",
    summary: "Sets fields of a hash and their expiry times.",
    since: "8.0.0",
    group: Group::Hash,
    arity: Arity::AtLeast(6),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras {
        events: EventRule::SetFields,
        deadline: DeadlineRule::OptionFrom(2),
        adapt_replicated: Some(move_fields_last::<2>),
        ..Extras::NONE
    },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let HsetexOptions { must_exist, lifetime, first } = HsetexOptions::parse(args, now)?;
    let pairs = || (first..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let is_wanted = must_exist
        .is_none_or(|exists| pairs().all(|(field, _)| hash.view().contains(now, field) == exists));
    if is_wanted {
        for (field, value) in pairs() {
            match lifetime {
                TtlOption::Until(deadline) if deadline <= now => {
                    hash.apply(HashEdit::Remove { field });
                }
                TtlOption::Until(deadline) => {
                    hash.apply(HashEdit::Set { field, value, keeps_deadline: false });
                    hash.apply(HashEdit::SetDeadline { field, deadline: Some(deadline) });
                }
                TtlOption::AsBefore | TtlOption::AsTheHash => {
                    let is_kept = lifetime == TtlOption::AsBefore;
                    let keeps_deadline = is_kept && hash.view().contains(now, field);
                    hash.apply(HashEdit::Set { field, value, keeps_deadline });
                }
            }
        }
    }
    reply.integer(is_wanted.into());
    Ok(())
}

/// The options before the fields.
struct HsetexOptions {
    /// Whether all fields have to exist (FXX) or to be missing (FNX).
    must_exist: Option<bool>,
    lifetime: TtlOption,
    /// Position of the first field.
    first: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TtlOption {
    AsTheHash,
    AsBefore,
    Until(UnixMillis),
}

impl HsetexOptions {
    fn parse(args: Args<'_>, now: UnixMillis) -> Result<Self, Error> {
        let mut must_exist = None;
        let mut lifetime = None;
        let mut at = 2;
        while let Some(option) = args.get(at) {
            at += 1;
            match option.to_ascii_lowercase().as_slice() {
                b"fields" => {
                    let first = check_count(args, at)?;
                    let lifetime = lifetime.unwrap_or(TtlOption::AsTheHash);
                    return Ok(Self { must_exist, lifetime, first });
                }
                b"fnx" => set(&mut must_exist, || Ok(false), ONE_CONDITION)?,
                b"fxx" => set(&mut must_exist, || Ok(true), ONE_CONDITION)?,
                b"keepttl" => set(&mut lifetime, || Ok(TtlOption::AsBefore), ONE_LIFETIME)?,
                option => {
                    let unknown = || {
                        Error::Other(format!("ERR unknown argument: {}", typed(args.at(at - 1))))
                    };
                    let kind = ExpiryFormat::from_option(option).ok_or_else(unknown)?;
                    let until = || {
                        let number =
                            args.get(at).ok_or_else(|| Error::other("ERR missing expire time"))?;
                        fields::deadline(kind, number, now, SPEC.name).map(TtlOption::Until)
                    };
                    set(&mut lifetime, until, ONE_LIFETIME)?;
                    at += 1;
                }
            }
        }
        Err(Error::other("ERR missing FIELDS argument"))
    }
}

const ONE_CONDITION: &str = "ERR Only one of FXX or FNX arguments can be specified";
const ONE_LIFETIME: &str =
    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";

/// Sets an option, which may be given once.
fn set<T>(
    option: &mut Option<T>,
    value: impl FnOnce() -> Result<T, Error>,
    twice: &str,
) -> Outcome {
    if option.is_some() {
        return Err(Error::other(twice));
    }
    *option = Some(value()?);
    Ok(())
}

/// Checks the number of fields at this position; returns where the first one stands.
fn check_count(args: Args<'_>, at: usize) -> Result<usize, Error> {
    let first = at + 1;
    if args.len() < first + 2 {
        return Err(SPEC.wrong_arity());
    }
    let count = parse_integer(args.at(at)).and_then(|count| i32::try_from(count).ok());
    let count = count
        .filter(|count| *count > 0)
        .ok_or_else(|| Error::other("ERR invalid number of fields"))?;
    if args.len() - first == 2 * count as usize { Ok(first) } else { Err(SPEC.wrong_arity()) }
}
