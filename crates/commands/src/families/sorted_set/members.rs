//! ZREM key member [member ...], ZSCORE key member, ZMSCORE key member [member ...], ZCARD key, ZRANK key member [WITHSCORE], ZREVRANK
//!
//! Removes members of a sorted set, and looks up their scores and ranks, which count from 0 at the lowest score, or from the highest one.
//!
//! > ZADD scores 1 ada 2 bob 3 eve
//! (integer) 3
//! > ZSCORE scores bob
//! "2"
//! > ZMSCORE scores ada nobody
//! 1) "1"
//! 2) (nil)
//! > ZRANK scores eve
//! (integer) 2
//! > ZREVRANK scores eve WITHSCORE
//! 1) (integer) 0
//! 2) "3"
//! > ZREM scores ada nobody
//! (integer) 1
//! > ZCARD scores
//! (integer) 2

use annulet_store::value::{ByteStrings, SortedSet, SortedSetEdit, SortedSetView};

use crate::api::prelude::*;

pub(crate) const ZREM: Spec = Spec {
    name: "zrem",
    summary: "Removes members of a sorted set.",
    since: "1.2.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| {
        let members: Vec<&[u8]> = args.iter().skip(2).collect();
        let edit = SortedSetEdit::Remove(ByteStrings::Given(&members));
        let change = cx.edit::<SortedSet>(args.at(1))?.apply(edit);
        if change.removed == 0 {
            cx.discard_change_events();
        }
        reply.integer(change.removed as i64);
        Ok(())
    }),
    extras: &Extras::NONE,
};

pub(crate) const ZSCORE: Spec = Spec {
    name: "zscore",
    summary: "Returns the score of a member.",
    arity: Arity::Exactly(3),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let set = cx.view::<SortedSet>(args.at(1))?;
        write_score(set.and_then(|set| set.score(args.at(2))), reply);
        Ok(())
    }),
    ..ZREM
};

pub(crate) const ZMSCORE: Spec = Spec {
    name: "zmscore",
    summary: "Returns the scores of several members.",
    since: "6.2.0",
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let set = cx.view::<SortedSet>(args.at(1))?;
        reply.array(args.len() - 2);
        for member in args.iter().skip(2) {
            write_score(set.and_then(|set| set.score(member)), reply);
        }
        Ok(())
    }),
    ..ZREM
};

pub(crate) const ZCARD: Spec = Spec {
    name: "zcard",
    summary: "Returns the number of members of a sorted set.",
    arity: Arity::Exactly(2),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(|cx, args, reply| {
        let len = cx.view::<SortedSet>(args.at(1))?.map_or(0, SortedSetView::len);
        reply.integer(len as i64);
        Ok(())
    }),
    ..ZREM
};

pub(crate) const ZRANK: Spec = Spec {
    name: "zrank",
    summary: "Returns the rank of a member, counted from the lowest score.",
    since: "2.0.0",
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| rank(cx, args, reply, "zrank", |position, _| position)),
    ..ZREM
};

pub(crate) const ZREVRANK: Spec = Spec {
    name: "zrevrank",
    summary: "Returns the rank of a member, counted from the highest score.",
    run: Run::Keys(|cx, args, reply| {
        rank(cx, args, reply, "zrevrank", |position, len| len - 1 - position)
    }),
    ..ZRANK
};

fn write_score(score: Option<f64>, reply: &mut Reply<'_>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

fn rank(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    command: &'static str,
    rank: fn(usize, usize) -> usize,
) -> Outcome {
    if args.len() > 4 {
        return Err(Error::WrongArity { command });
    }
    let with_score = match args.get(3) {
        None => false,
        Some(word) if args.len() == 4 && word.eq_ignore_ascii_case(b"withscore") => true,
        Some(_) => return Err(Error::Syntax),
    };
    let set = cx.view::<SortedSet>(args.at(1))?;
    let found = set.and_then(|set| {
        let (position, score) = set.find(args.at(2))?;
        Some((rank(position, set.len()) as i64, score))
    });
    match found {
        Some((rank, score)) if with_score => {
            reply.array(2);
            reply.integer(rank);
            reply.double(score);
        }
        Some((rank, _)) => reply.integer(rank),
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}
