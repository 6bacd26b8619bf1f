//! HPERSIST key FIELDS count field [field ...]
//!
//! Removes the deadlines of fields of a hash. Returns for each field: 1, it had one; -1, it had none; -2, there is no such
//! field.
//!
//! > HSET user name Ada token x
//! (integer) 2
//! > HEXPIRE user 100 FIELDS 1 token
//! 1) (integer) 1
//! > HPERSIST user FIELDS 3 token name nothing
//! 1) (integer) 1
//! 2) (integer) -1
//! 3) (integer) -2
//! > HTTL user FIELDS 1 token
//! 1) (integer) -1

use annulet_store::value::{Hash, HashEdit};

use super::fields::{self, NO_FIELD};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "hpersist",
    summary: "Removes the expiry times of fields of a hash.",
    since: "7.4.0",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let fields = fields::fields(args, 2, "ERR Number of fields must be a positive integer")?;
    reply.array(fields.len());
    for field in fields {
        reply.integer(match hash.view().field(now, field).map(|field| field.deadline) {
            None => NO_FIELD,
            Some(None) => -1,
            Some(Some(_)) => {
                hash.apply(HashEdit::SetDeadline { field, deadline: None });
                1
            }
        });
    }
    Ok(())
}
