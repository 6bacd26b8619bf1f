//! HRANDFIELD key [count [WITHVALUES]]
//!
//! A random field of a hash, null when there is none. With a positive count: up to that many different fields. With a negative
//! count: exactly that many fields, which may repeat.
//!
//! > HSET user name Ada
//! (integer) 1
//! > HRANDFIELD user
//! "name"
//! > HRANDFIELD user 5 WITHVALUES
//! 1) "name"
//! 2) "Ada"
//! > HRANDFIELD user -3
//! 1) "name"
//! 2) "name"
//! 3) "name"
//! > HRANDFIELD nobody 2
//! (empty array)

use std::collections::HashSet;

use annulet_resp::Version;
use annulet_store::value::{Field, Hash, HashView};

use crate::api::prelude::*;
use crate::api::sample::{self, SampleOptions};
use crate::util::random::Random;

pub(crate) const SPEC: Spec = Spec {
    name: "hrandfield",
    summary: "Returns random fields of a hash.",
    since: "6.2.0",
    group: Group::Hash,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::NO_COALESCING),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// Finding a field by its position costs as much as iterating over this many fields.
const FIELDS_PASSED: usize = 32;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = SampleOptions::parse(args, b"withvalues")?;
    let now = cx.now();
    let mut random = cx.random(args.at(1));
    if let Some(SampleOptions { count, .. }) = options {
        cx.budget_members::<Hash>(args.at(1), Cost::Lookups, |hash| {
            sample::size(count, hash.len())
        })?;
    }
    let hash = cx.view::<Hash>(args.at(1))?;
    let Some(SampleOptions { count, with_values }) = options else {
        let field = hash.and_then(|hash| hash.random(now, random.next()));
        reply.bulk_or_null(field.map(|field| field.name));
        return Ok(());
    };
    let length = hash.map_or(0, |hash| hash.live_len(now));
    let Some(hash) = hash.filter(|_| count != 0 && length > 0) else {
        reply.array(0);
        return Ok(());
    };
    let wanted = sample::size(count, length);
    sample::check_reply(wanted, reply)?;
    let mut writer = FieldWriter { reply, with_values };
    if count < 0 {
        return repeated(hash, now, wanted, length, &mut random, writer);
    }
    writer.begin(wanted);
    distinct(hash, now, wanted, length, &mut random, |field| writer.field(field));
    Ok(())
}

/// Passes `wanted` different fields of `length` to `emit`, each choice as likely as any other.
fn distinct<'h>(
    hash: HashView<'h>,
    now: UnixMillis,
    wanted: usize,
    length: usize,
    random: &mut Random,
    mut emit: impl FnMut(Field<'h>),
) {
    if wanted > length / FIELDS_PASSED || length < hash.len() {
        let mut left = (wanted, length);
        hash.iter(now).for_each(|field| {
            if random.below(left.1) < left.0 {
                left.0 -= 1;
                emit(field);
            }
            left.1 -= 1;
        });
        return;
    }
    // Floyd's algorithm for distinct random numbers: each step adds exactly one.
    let mut taken = HashSet::with_capacity(wanted);
    for last in length - wanted..length {
        let number = random.below(last + 1);
        let number = if taken.insert(number) { number } else { last };
        taken.insert(number);
        hash.nth(number).into_iter().for_each(&mut emit);
    }
}

/// Writes `wanted` fields, each chosen from all `length`.
fn repeated(
    hash: HashView<'_>,
    now: UnixMillis,
    wanted: usize,
    length: usize,
    random: &mut Random,
    mut writer: FieldWriter<'_, '_>,
) -> Outcome {
    let fields: Vec<Field<'_>> =
        if wanted > length / FIELDS_PASSED { hash.iter(now).collect() } else { Vec::new() };
    writer.begin(wanted);
    for _ in 0..wanted {
        let field = if fields.is_empty() {
            hash.random(now, random.next())
        } else {
            fields.get(random.below(fields.len())).copied()
        };
        field.into_iter().for_each(|field| writer.field(field));
        writer.reply.check_room(0)?;
    }
    Ok(())
}

/// Writes fields, with their values if they are wanted.
struct FieldWriter<'r, 'o> {
    reply: &'r mut Reply<'o>,
    with_values: bool,
}

impl FieldWriter<'_, '_> {
    fn begin(&mut self, fields: usize) {
        let is_flat = self.with_values && self.reply.version() == Version::Resp2;
        self.reply.array(if is_flat { fields * 2 } else { fields });
    }

    fn field(&mut self, field: Field<'_>) {
        if self.with_values && self.reply.version() == Version::Resp3 {
            self.reply.array(2);
        }
        self.reply.bulk(field.name);
        if self.with_values {
            self.reply.bulk(field.value);
        }
    }
}
