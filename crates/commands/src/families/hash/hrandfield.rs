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
use crate::api::sample;
use crate::util::random::Random;

pub(crate) const SPEC: Spec = Spec {
    name: "hrandfield",
    summary: "Random fields of a hash.",
    since: "6.2.0",
    group: Group::Hash,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
};

/// Finding a field by its position costs as much as iterating over this many fields.
const FIELDS_PASSED: usize = 32;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let choice = Choice::parse(args)?;
    let (now, mut random) = (cx.now(), cx.random(args.at(1)));
    if let Some(Choice { count, .. }) = choice {
        cx.budget_members::<Hash>(args.at(1), Cost::Lookups, |hash| {
            sample::size(count, hash.len())
        })?;
    }
    let hash = cx.view::<Hash>(args.at(1))?;
    let Some(Choice { count, with_values }) = choice else {
        match hash.and_then(|hash| hash.random(now, random.next())) {
            Some(field) => reply.bulk(field.name),
            None => reply.null(),
        }
        return Ok(());
    };
    let length = hash.map_or(0, |hash| hash.live_len(now));
    let Some(hash) = hash.filter(|_| count != 0 && length > 0) else {
        reply.array(0);
        return Ok(());
    };
    let wanted = sample::size(count, length);
    sample::check_reply(wanted, reply)?;
    if count < 0 {
        return repeated(hash, now, (wanted, length), &mut random, Writer { reply, with_values });
    }
    let mut writer = Writer { reply, with_values };
    writer.begin(wanted);
    different(hash, now, (wanted, length), &mut random, |field| writer.field(field));
    Ok(())
}

/// The options after the key.
struct Choice {
    count: i64,
    with_values: bool,
}

impl Choice {
    fn parse(args: Args<'_>) -> Result<Option<Self>, Error> {
        let Some(count) = args.get(2) else { return Ok(None) };
        let count = parse_integer(count).ok_or(Error::NotAnInteger)?;
        if count == i64::MIN {
            return Err(crate::families::set::out_of_range());
        }
        let with_values = match args.get(3) {
            None => false,
            Some(word) if word.eq_ignore_ascii_case(b"withvalues") && args.len() == 4 => true,
            Some(_) => return Err(Error::Syntax),
        };
        if with_values && count.abs() > i64::MAX / 2 {
            return Err(Error::Other("ERR value is out of range".into()));
        }
        Ok(Some(Self { count, with_values }))
    }
}

/// Passes `wanted` different fields of `length` to `show`, each choice as likely as any other.
fn different<'h>(
    hash: HashView<'h>,
    now: UnixMillis,
    (wanted, length): (usize, usize),
    random: &mut Random,
    mut show: impl FnMut(Field<'h>),
) {
    if wanted > length / FIELDS_PASSED || length < hash.len() {
        let mut left = (wanted, length);
        hash.iter(now).for_each(|field| {
            if random.below(left.1) < left.0 {
                left.0 -= 1;
                show(field);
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
        hash.nth(number).into_iter().for_each(&mut show);
    }
}

/// Writes `wanted` fields, each chosen from all `length`.
fn repeated(
    hash: HashView<'_>,
    now: UnixMillis,
    (wanted, length): (usize, usize),
    random: &mut Random,
    mut writer: Writer<'_, '_>,
) -> Outcome {
    let fields: Vec<Field<'_>> = match wanted > length / FIELDS_PASSED {
        true => hash.iter(now).collect(),
        false => Vec::new(),
    };
    writer.begin(wanted);
    for _ in 0..wanted {
        let field = match fields.is_empty() {
            true => hash.random(now, random.next()),
            false => fields.get(random.below(fields.len())).copied(),
        };
        field.into_iter().for_each(|field| writer.field(field));
        writer.reply.check_room(0)?;
    }
    Ok(())
}

/// Writes fields, with their values if they are wanted.
struct Writer<'r, 'o> {
    reply: &'r mut Reply<'o>,
    with_values: bool,
}

impl Writer<'_, '_> {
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
