//! LPOS key element [RANK rank] [COUNT matches] [MAXLEN length]
//!
//! The position of an element in a list, or with COUNT the positions of all that are equal to it, 0 meaning no limit. RANK
//! skips matches, and searches from the end if it is negative; MAXLEN limits the number of comparisons.
//!
//! > RPUSH letters a b c a b c
//! (integer) 6
//! > LPOS letters c
//! (integer) 2
//! > LPOS letters c RANK -1
//! (integer) 5
//! > LPOS letters a COUNT 0
//! 1) (integer) 0
//! 2) (integer) 3
//! > LPOS letters x
//! (nil)

use annulet_store::value::List;

use crate::api::prelude::*;
use crate::api::sample::parse_signed_count;

pub(crate) const SPEC: Spec = Spec {
    name: "lpos",
    summary: "Returns the positions of an element in a list.",
    since: "6.0.6",
    group: Group::List,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

struct LposOptions {
    rank: i64,
    count: Option<usize>,
    compared_max: usize,
}

impl LposOptions {
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut search = Self { rank: 1, count: None, compared_max: usize::MAX };
        let mut options = args.iter().skip(3);
        while let Some(option) = options.next() {
            let value = options.next().ok_or(Error::Syntax)?;
            match option.to_ascii_lowercase().as_slice() {
                b"rank" => match parse_signed_count(value)? {
                    0 => {
                        return Err(Error::other(
                            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                        ));
                    }
                    rank => search.rank = rank,
                },
                b"count" => {
                    let count = parse_usize(value)
                        .ok_or_else(|| Error::other("ERR COUNT can't be negative"))?;
                    search.count = Some(count);
                }
                b"maxlen" => {
                    let max = parse_usize(value)
                        .ok_or_else(|| Error::other("ERR MAXLEN can't be negative"))?;
                    search.compared_max = if max == 0 { usize::MAX } else { max };
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(search)
    }

    /// Returns the positions of the wanted matches of `element` among `members`, which come with their positions.
    fn find<'m>(
        &self,
        members: impl Iterator<Item = (usize, &'m [u8])>,
        element: &[u8],
    ) -> Vec<usize> {
        let wanted = match self.count {
            None => 1,
            Some(0) => usize::MAX,
            Some(count) => count,
        };
        let skipped = (self.rank.unsigned_abs() - 1) as usize;
        let equal = members.take(self.compared_max).filter(|(_, member)| *member == element);
        equal.map(|(position, _)| position).skip(skipped).take(wanted).collect()
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let search = LposOptions::parse(args)?;
    cx.budget_members::<List>(args.at(1), Cost::Members, |list| {
        list.len().min(search.compared_max)
    })?;
    let mut found = Vec::new();
    if let Some(list) = cx.view::<List>(args.at(1))? {
        let members = list.iter().enumerate();
        found = match search.rank < 0 {
            false => search.find(members, args.at(2)),
            true => search.find(members.rev(), args.at(2)),
        };
    }
    match (search.count, found.first()) {
        (Some(_), _) => {
            reply.array(found.len());
            found.iter().for_each(|position| reply.integer(*position as i64));
        }
        (None, Some(position)) => reply.integer(*position as i64),
        (None, None) => reply.null(),
    }
    Ok(())
}
