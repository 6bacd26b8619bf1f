//! Commands on sorted sets.

pub(crate) mod add;
mod bounds;
mod count;
mod members;
mod pop;
mod random;
mod range;
mod set_operations;
mod zscan;

use annulet_resp::{Error, Reply, Version};

use crate::api::spec::Spec;
use crate::util::double;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &add::ZADD,
    &add::ZINCRBY,
    &set_operations::ZDIFF,
    &set_operations::ZDIFFSTORE,
    &set_operations::ZINTER,
    &set_operations::ZINTERCARD,
    &set_operations::ZINTERSTORE,
    &set_operations::ZUNION,
    &set_operations::ZUNIONSTORE,
    &count::ZCOUNT,
    &count::ZLEXCOUNT,
    &count::ZREMRANGEBYLEX,
    &count::ZREMRANGEBYRANK,
    &count::ZREMRANGEBYSCORE,
    &members::ZCARD,
    &members::ZMSCORE,
    &members::ZRANK,
    &members::ZREM,
    &members::ZREVRANK,
    &members::ZSCORE,
    &pop::BZMPOP,
    &pop::BZPOPMAX,
    &pop::BZPOPMIN,
    &pop::ZMPOP,
    &pop::ZPOPMAX,
    &pop::ZPOPMIN,
    &random::SPEC,
    &range::ZRANGE,
    &range::ZRANGEBYLEX,
    &range::ZRANGEBYSCORE,
    &range::ZRANGESTORE,
    &range::ZREVRANGE,
    &range::ZREVRANGEBYLEX,
    &range::ZREVRANGEBYSCORE,
    &zscan::SPEC,
];

/// Reads a score, which may be infinite, but not because it has too many digits.
fn score(word: &[u8]) -> Result<f64, Error> {
    double::parse(word).ok_or(Error::NotAFloat)
}

/// Writes members, with their scores if they are wanted: after each, or in RESP3 as pairs.
fn write_members<'a>(
    len: usize,
    members: impl Iterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
    reply: &mut Reply<'_>,
) {
    let in_pairs = with_scores && reply.version() == Version::Resp3;
    reply.array(if with_scores && !in_pairs { 2 * len } else { len });
    for (member, score) in members {
        if reply.is_too_long() {
            return;
        }
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(member);
        if with_scores {
            reply.double(score);
        }
    }
}
