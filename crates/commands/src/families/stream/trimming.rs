//! The options MAXLEN, MINID, LIMIT and KEEPREF of XADD and XTRIM.

use annulet_store::value::{Stream, StreamId, StreamTrim, StreamView};

use super::ids;
use crate::api::prelude::*;
use crate::util::rdb::CommandArgs;

/// Most entries that an approximate trim without LIMIT removes.
const LIMIT: u64 = STEPS_MAX * PAGE_ENTRIES;
/// Most multiples of `stream-node-max-entries` that an approximate trim without LIMIT removes.
const STEPS_MAX: u64 = 100;
/// Entries of a full page. From this `stream-node-max-entries` on, an approximate trim removes whole pages.
const PAGE_ENTRIES: u64 = 100;

/// The trimming options of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrimOptions {
    remains: Option<StreamTrim>,
    is_approximate: bool,
    limit: Option<u64>,
    /// Whether KEEPREF was given, which is the default.
    has_keepref: bool,
}

impl TrimOptions {
    /// Reads the option at `at`. Returns the position after it, or `None` if it is another option.
    pub(super) fn parse_option(
        &mut self,
        args: Args<'_>,
        at: usize,
    ) -> Result<Option<usize>, Error> {
        let option = args.at(at);
        if option.eq_ignore_ascii_case(b"keepref") && !self.has_keepref {
            self.has_keepref = true;
            return Ok(Some(at + 1));
        }
        if option.eq_ignore_ascii_case(b"delref") || option.eq_ignore_ascii_case(b"acked") {
            return Err(Error::Restriction(
                "ERR Trimming with DELREF or ACKED is not supported. It does not look at consumer groups; use XDELEX or XACKDEL".into(),
            ));
        }
        let Some(value) = args.get(at + 1) else { return Ok(None) };
        if option.eq_ignore_ascii_case(b"limit") {
            let limit = parse_integer(value).ok_or(Error::NotAnInteger)?;
            let limit = u64::try_from(limit);
            self.limit =
                Some(limit.map_err(|_| Error::other("ERR The LIMIT argument must be >= 0."))?);
            return Ok(Some(at + 2));
        }
        let is_length = option.eq_ignore_ascii_case(b"maxlen");
        if !is_length && !option.eq_ignore_ascii_case(b"minid") {
            return Ok(None);
        }
        if self.remains.is_some() {
            let problem = "MAXLEN and MINID options at the same time are not compatible";
            return Err(Error::Other(format!("ERR syntax error, {problem}")));
        }
        let (value, end) = match (value, args.get(at + 2)) {
            (b"~" | b"=", Some(next)) => (next, at + 3),
            _ => (value, at + 2),
        };
        self.is_approximate = end == at + 3 && args.at(at + 1) == b"~";
        self.remains = Some(if is_length {
            StreamTrim::Length(length(value)?)
        } else {
            StreamTrim::From(ids::parse(value, 0)?)
        });
        Ok(Some(end))
    }

    /// Refuses options that contradict each other, and their absence if they are required.
    pub(super) fn check(&self, is_required: bool) -> Outcome {
        let problem = match (self.limit, self.remains) {
            (Some(1..), None) => "LIMIT cannot be used without specifying a trimming strategy",
            (_, None) if is_required => "XTRIM must be called with a trimming strategy",
            (Some(_), _) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(Error::Other(format!("ERR syntax error, {problem}")))
    }

    /// Declares the cost of trimming the stream at `key`.
    pub(super) fn budget(&self, cx: &mut Context<'_>, key: &[u8]) -> Outcome {
        let limit = if self.is_approximate { self.limit.unwrap_or(LIMIT) } else { 0 };
        let Some(remains) = self.remains.filter(|_| !(1..=LIMIT).contains(&limit)) else {
            return Ok(());
        };
        cx.budget_members::<Stream>(key, Cost::Members, |stream| match remains {
            StreamTrim::Length(length) => stream.len().saturating_sub(length) as usize,
            StreamTrim::From(id) => stream.about_before(id),
        })
    }

    /// Returns the last entry to be removed, `None` if there is none. `step` is `stream-node-max-entries`.
    pub(super) fn last_to_trim(&self, stream: StreamView<'_>, step: u64) -> Option<StreamId> {
        if self.is_approximate && (1..PAGE_ENTRIES).contains(&step) {
            stream.last_to_trim_by_steps(
                self.remains?,
                self.limit.unwrap_or(STEPS_MAX * step),
                step,
            )
        } else if self.is_approximate {
            stream.last_to_trim_by_pages(self.remains?, self.limit.unwrap_or(LIMIT))
        } else {
            stream.last_to_trim(self.remains?)
        }
    }
}

/// Removes the option LIMIT from a replicated command. A source replaces `~` by the exact threshold, with which only a replica takes LIMIT.
pub(super) fn drop_limit(words: &mut CommandArgs<'_>) {
    let mut at = 2;
    while let Some(word) = words.get(at) {
        at += match &*word.to_ascii_lowercase() {
            b"nomkstream" | b"keepref" => 1,
            b"maxlen" | b"minid" if words.get(at + 1).is_some_and(|sign| **sign == *b"=") => 3,
            b"maxlen" | b"minid" => 2,
            b"limit" if at + 1 < words.len() => return drop(words.drain(at..at + 2)),
            _ => return,
        };
    }
}

fn length(value: &[u8]) -> Result<u64, Error> {
    let length = parse_integer(value).ok_or(Error::NotAnInteger)?;
    u64::try_from(length).map_err(|_| Error::other("ERR The MAXLEN argument must be >= 0."))
}
