//! CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY KEY-COUNT [LIMIT count] [ASC|DESC]
//!
//! The number of keys in slots that this node serves, over all databases. There are no other metrics, as by default in Valkey.

use annulet_ring::{SLOT_COUNT, Slot};

use super::countkeysinslot::slot_of;
use super::{CLUSTER_FLAGS, require_cluster};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|slot-stats",
    summary: "Returns the number of keys in each slot of this node.",
    since: "8.0.0",
    group: Group::Cluster,
    arity: Arity::AtLeast(4),
    keys: Keys::None,
    flags: CLUSTER_FLAGS.and(Flags::LOADING),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// The number of slots that ORDERBY returns without LIMIT.
const DEFAULT_LIMIT: usize = 16;

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    let count = |slot| Some((slot, cx.server.served_keys(slot)?.cast_signed()));
    let counts: Vec<_> = match args.at(2).to_ascii_lowercase().as_slice() {
        b"slotsrange" if args.len() == 5 => {
            let first = parse_slot(args.at(3))?;
            let last = parse_slot(args.at(4))?;
            if first > last {
                return Err(Error::Other(format!(
                    "ERR Start slot number {first} is greater than end slot number {last}"
                )));
            }
            Slot::all().filter(|slot| (first..=last).contains(slot)).filter_map(count).collect()
        }
        b"orderby" => {
            let (limit, is_ascending) = parse_order(args)?;
            let mut counts: Vec<_> = Slot::all().filter_map(count).collect();
            counts.sort_by_key(|&(_, keys)| if is_ascending { keys } else { -keys });
            counts.truncate(limit);
            counts
        }
        _ => {
            return Err(Error::subcommand_arguments("cluster", args));
        }
    };
    reply.array(counts.len());
    for (slot, keys) in counts {
        reply.array(2);
        reply.integer(slot.get().into());
        reply.map(1);
        reply.integer_field("key-count", keys);
    }
    Ok(())
}

fn parse_slot(word: &[u8]) -> Result<Slot, Error> {
    parse_integer(word)
        .and_then(slot_of)
        .ok_or_else(|| Error::other("ERR Invalid or out of range slot"))
}

/// Returns the limit of ORDERBY, and whether the order is ascending.
fn parse_order(args: Args<'_>) -> Result<(usize, bool), Error> {
    if !args.at(3).eq_ignore_ascii_case(b"key-count") {
        return Err(Error::other("ERR Unrecognized sort metric for ORDERBY."));
    }
    let mut limit = None;
    let mut is_ascending = None;
    let mut words = args.iter().skip(4);
    while let Some(word) = words.next() {
        let is_repeated = match word.to_ascii_lowercase().as_slice() {
            b"asc" => is_ascending.replace(true).is_some(),
            b"desc" => is_ascending.replace(false).is_some(),
            b"limit" => limit.replace(parse_limit(words.next().ok_or(Error::Syntax)?)?).is_some(),
            _ => return Err(Error::Syntax),
        };
        if is_repeated {
            return Err(Error::other("ERR Multiple filters of the same type are disallowed."));
        }
    }
    Ok((limit.unwrap_or(DEFAULT_LIMIT), is_ascending == Some(true)))
}

fn parse_limit(word: &[u8]) -> Result<usize, Error> {
    parse_usize(word).filter(|it| (1..=SLOT_COUNT).contains(it)).ok_or_else(|| {
        Error::other("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).")
    })
}
