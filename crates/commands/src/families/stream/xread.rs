//! XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]
//!
//! The entries of some streams after an id each, null when there are none. `$` is the last id of a stream.
//! `+` reads the last entry; with BLOCK on an empty stream, the entry that is the last when the client is woken.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XREAD COUNT 10 STREAMS orders 0
//! 1) 1) "orders"
//!    2) 1) 1) "1-0"
//!          2) 1) "item"
//!             2) "tea"
//! > XREAD STREAMS orders $
//! (nil)
//! > XREAD STREAMS orders +
//! 1) 1) "orders"
//!    2) 1) 1) "1-0"
//!          2) 1) "item"
//!             2) "tea"

use annulet_resp::{OwnedArgs, Version};
use annulet_store::value::{Stream, StreamId, StreamView, Type};

use super::{ids, replies};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xread",
    summary: "Returns the entries of several streams after given ids.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    keys: Keys::Streams(1),
    flags: Flags::READ.and(Flags::BLOCKING).and(Flags::ACCESS),
    run: Run::Blocking(BlockingSpec {
        run,
        timeout: |args| timeout(args, &SPEC),
        pin: Some(pin),
        awaits: WakeCondition::Value(Type::Stream),
    }),
    extras: &Extras { plan: Some(plans::streams), ..Extras::NONE },
};

/// Returns what `$` stands for in one key, or null if the key has another type. Only nodes send this command.
pub(crate) static LAST_ID: Spec = Spec {
    name: "*last-id",
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ,
    run: Run::Keys(|cx, args, reply| {
        reply.bulk_or_null(last_id(cx, args.at(1)));
        Ok(())
    }),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
    ..SPEC
};

fn last_id(cx: &mut Context<'_>, key: &[u8]) -> Option<String> {
    Some(cx.view::<Stream>(key).ok()?.map_or(StreamId::MIN, StreamView::last_id).to_string())
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let request = XreadArgs::parse(args, &SPEC)?;
    let mut found = Vec::new();
    let mut total = 0;
    for (key, id) in request.streams(args) {
        let stream = cx.view::<Stream>(key)?;
        let last = stream.map_or(StreamId::MIN, StreamView::last_id);
        let after = match id {
            b"$" => last,
            b"+" => {
                let entry = stream.and_then(StreamView::last_entry);
                entry.and_then(|entry| entry.id.previous()).unwrap_or(last)
            }
            b">" => {
                let problem =
                    "The > ID can be specified only when calling XREADGROUP using the GROUP";
                return Err(Error::Other(format!("ERR {problem} <group> <consumer> option.")));
            }
            _ => ids::parse(id, 0)?,
        };
        let Some(first) = after.next().filter(|first| *first <= last) else { continue };
        if stream.is_some_and(|stream| stream.range(first, last).next().is_some()) {
            cx.budget_members::<Stream>(key, Cost::Lookups, |stream| {
                total += super::estimate_range(stream, first, last).min(request.count);
                total
            })?;
            found.push((key, first));
        }
    }
    if found.is_empty() {
        reply.null_array();
        return Ok(());
    }
    begin_streams(found.len(), reply);
    for (key, first) in found {
        begin_stream(key, reply);
        let Some(stream) = cx.view::<Stream>(key)? else { continue };
        replies::entries(stream.range(first, StreamId::MAX).take(request.count), reply);
    }
    Ok(())
}

/// Begins a reply with `len` streams.
pub(super) fn begin_streams(len: usize, reply: &mut Reply<'_>) {
    match reply.version() {
        Version::Resp2 => reply.array(len),
        Version::Resp3 => reply.map(len),
    }
}

/// Begins a stream, whose entries are written next.
pub(super) fn begin_stream(key: &[u8], reply: &mut Reply<'_>) {
    if reply.version() == Version::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// The options of XREAD and XREADGROUP.
pub(super) struct XreadArgs<'a> {
    /// Entries of each stream at most.
    pub(super) count: usize,
    /// Names of the group and of the consumer.
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    /// Whether entries count as acknowledged when they are delivered.
    pub(super) is_acknowledged: bool,
    /// How long to wait, in milliseconds.
    block: Option<u64>,
    /// Position of the first key.
    keys: usize,
    /// Position of the first id.
    ids: usize,
}

impl<'a> XreadArgs<'a> {
    pub(super) fn parse(args: Args<'a>, spec: &Spec) -> Result<Self, Error> {
        // XREADGROUP is a write, because it changes its group.
        let has_group = spec.is_write();
        let mut request = Self {
            count: usize::MAX,
            group: None,
            is_acknowledged: false,
            block: None,
            keys: 0,
            ids: 0,
        };
        let mut at = 1;
        while request.keys == 0 {
            let option = args.get(at).ok_or(Error::Syntax)?;
            let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
            match args.get(at + 1) {
                Some(value) if is(b"block") => {
                    (request.block, at) = (Some(block(value)?), at + 2);
                }
                Some(value) if is(b"count") => {
                    let count = parse_integer(value).ok_or(Error::NotAnInteger)?;
                    (request.count, at) = (replies::count_or_all(count), at + 2);
                }
                Some(_) if is(b"streams") => request.keys = at + 1,
                Some(name) if is(b"group") && at + 2 < args.len() => {
                    request.group = Some((name, args.at(at + 2)));
                    at += 3;
                }
                Some(_) if has_group && is(b"claim") => {
                    let problem =
                        "ERR The CLAIM option is not supported. Use XAUTOCLAIM for idle entries";
                    return Err(Error::Restriction(problem.into()));
                }
                _ if is(b"noack") => (request.is_acknowledged, at) = (true, at + 1),
                _ => return Err(Error::Syntax),
            }
            if !has_group && (request.group.is_some() || request.is_acknowledged) {
                let option = if is(b"group") { "GROUP" } else { "NOACK" };
                let problem = "option is only supported by XREADGROUP. You called XREAD instead.";
                return Err(Error::Other(format!("ERR The {option} {problem}")));
            }
        }
        let len = args.len() - request.keys;
        if len % 2 == 1 {
            let symbol = if has_group { '>' } else { '$' };
            return Err(Error::Other(format!(
                "ERR Unbalanced '{}' list of streams: for each stream key an ID or '{symbol}' must be specified.",
                spec.name
            )));
        }
        request.ids = request.keys + len / 2;
        Ok(request)
    }

    /// Returns the keys, each with its id as given.
    pub(super) fn streams(&self, args: Args<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let keys = self.keys..self.ids;
        let ids = self.ids..args.len();
        keys.zip(ids).map(move |(key, id)| (args.at(key), args.at(id)))
    }
}

/// Reads the timeout, in milliseconds.
fn block(timeout: &[u8]) -> Result<u64, Error> {
    let timeout = parse_integer(timeout).ok_or(Error::TimeoutNotAnInteger)?;
    u64::try_from(timeout).map_err(|_| Error::NegativeTimeout)
}

/// Returns the timeout of XREAD or XREADGROUP: none without BLOCK.
pub(super) fn timeout(args: Args<'_>, spec: &Spec) -> Result<Option<u64>, Error> {
    XreadArgs::parse(args, spec).map(|request| request.block)
}

/// Replaces `$` by the last ids of the streams, so that later entries are read.
fn pin(cx: &mut Context<'_>, args: Args<'_>) -> OwnedArgs {
    let mut words: Vec<Vec<u8>> = args.iter().map(<[u8]>::to_vec).collect();
    if let Ok(request) = XreadArgs::parse(args, &SPEC) {
        for (at, (key, id)) in request.streams(args).enumerate() {
            if id == b"$"
                && let Some(last) = last_id(cx, key)
            {
                words[request.ids + at] = last.into_bytes();
            }
        }
    }
    words.into_iter().collect()
}
