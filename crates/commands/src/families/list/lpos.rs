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
            let number = || parse_integer(value);
            let limit = || number().and_then(|number| usize::try_from(number).ok());
            match option.to_ascii_lowercase().as_slice() {
                b"rank" => match number().ok_or(Error::NotAnInteger)? {
                    0 => {
                        return Err(Error::other(
                            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                        ));
                    }
                    i64::MIN => {
                        return Err(Error::other(
                            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
                        ));
                    }
                    rank => search.rank = rank,
                },
                b"count" => {
                    let count =
                        limit().ok_or_else(|| Error::other("ERR COUNT can't be negative"))?;
                    search.count = Some(count);
                }
                b"maxlen" => {
                    let max =
                        limit().ok_or_else(|| Error::other("ERR MAXLEN can't be negative"))?;
                    search.compared_max = if max == 0 { usize::MAX } else { max };
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(search)
    }

    /// Returns the number of matches to find.
    fn wanted(&self) -> usize {
        match self.count {
            None => 1,
            Some(0) => usize::MAX,
            Some(count) => count,
        }
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let search = LposOptions::parse(args)?;
    cx.budget_members::<List>(args.at(1), Cost::Members, |list| {
        list.len().min(search.compared_max)
    })?;
    let mut found = Vec::new();
    if let Some(list) = cx.view::<List>(args.at(1))? {
        let skipped = (search.rank.unsigned_abs() - 1) as usize;
        let members = list.iter().enumerate();
        let is_equal = |(_, member): &(usize, &[u8])| *member == args.at(2);
        let position = |(position, _): (usize, &[u8])| position;
        found = match search.rank < 0 {
            false => members
                .take(search.compared_max)
                .filter(is_equal)
                .map(position)
                .skip(skipped)
                .take(search.wanted())
                .collect(),
            true => members
                .rev()
                .take(search.compared_max)
                .filter(is_equal)
                .map(position)
                .skip(skipped)
                .take(search.wanted())
                .collect(),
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
