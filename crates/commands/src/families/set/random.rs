//! SPOP key [count], SRANDMEMBER key [count]
//!
//! Random members of a set; SPOP removes them. With a positive count up to that many different ones; with a negative one
//! SRANDMEMBER may repeat members.
//!
//! > SADD one apple
//! (integer) 1
//! > SRANDMEMBER one
//! "apple"
//! > SRANDMEMBER one -2
//! 1) "apple"
//! 2) "apple"
//! > SPOP one 5
//! 1) "apple"
//! > SPOP one
//! (nil)

use annulet_store::value::{Set, SetEdit};

use crate::api::prelude::*;
use crate::api::{pop_args, sample};
use crate::util::random::choose;

pub(crate) const SPOP: Spec = Spec {
    name: "spop",
    summary: "Removes random members of a set and returns them.",
    since: "1.0.0",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(pop),
    extras: &Extras::NONE,
};

pub(crate) const SRANDMEMBER: Spec = Spec {
    name: "srandmember",
    summary: "Returns random members of a set.",
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::NO_COALESCING),
    run: Run::Keys(random_members),
    ..SPOP
};

fn pop(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = pop_args::optional_count(args)?;
    if let Some(count) = count {
        cx.budget_members::<Set>(args.at(1), Cost::Edits, |set| count.min(set.len()))?;
    }
    let mut random = cx.random(args.at(1));
    let mut set = cx.edit::<Set>(args.at(1))?;
    let len = set.view().len();
    let numbers = choose(count.unwrap_or(1).min(len), len, &mut random);
    let chosen: Vec<Vec<u8>> =
        numbers.into_iter().filter_map(|number| Some(set.view().nth(number)?.to_vec())).collect();
    if count.is_some() {
        reply.set(chosen.len());
    } else if chosen.is_empty() {
        reply.null();
    }
    chosen.iter().for_each(|member| reply.bulk(member));
    reply.check_room(0)?;
    for member in &chosen {
        set.apply(SetEdit::Remove(member));
    }
    Ok(())
}

fn random_members(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    let count = args.get(2).map(sample::parse_signed_count).transpose()?;
    let mut random = cx.random(args.at(1));
    if let Some(count) = count {
        cx.budget_members::<Set>(args.at(1), Cost::Lookups, |set| sample::size(count, set.len()))?;
    }
    let set = cx.view::<Set>(args.at(1))?;
    let Some(count) = count else {
        reply.bulk_or_null(set.and_then(|set| set.random(random.next())));
        return Ok(());
    };
    let Some(set) = set else {
        reply.array(0);
        return Ok(());
    };
    let wanted = sample::size(count, set.len());
    sample::check_reply(wanted, reply)?;
    if count >= 0 {
        let numbers = choose(wanted, set.len(), &mut random);
        reply.array(numbers.len());
        numbers.into_iter().filter_map(|number| set.nth(number)).for_each(|it| reply.bulk(it));
        return Ok(());
    }
    reply.array(wanted);
    for _ in 0..wanted {
        if reply.is_too_long() {
            break;
        }
        set.random(random.next()).into_iter().for_each(|member| reply.bulk(member));
    }
    Ok(())
}
