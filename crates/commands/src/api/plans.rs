//! The [plans](super::spec::Plan) that several commands share. Each runs a command with keys of several slots as smaller requests of the same
//! command.

use std::collections::BTreeMap;

use annulet_catalogue::Keys;
use annulet_resp::encoded::{first_line, integer_of, is_null};
use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};

use crate::api::context::{CallMode, Context, OwnerCalls, successful};
use crate::api::spec::{MergePolicy, Outcome, Run, Spec};

/// The reply to `*type` for a key that does not exist.
pub(crate) const NO_TYPE: &[u8] = b"+none\r\n";

impl Spec {
    /// Returns a request that has only the keys with the `chosen` indices, each with its value or its stream ID. The keys of the command
    /// must be at equal distances.
    pub fn with_keys(&self, args: Args<'_>, chosen: &[usize]) -> OwnedArgs {
        let mut positions = self.keys.positions(args);
        let count = positions.len();
        let first = positions.next().unwrap_or(1);
        let (width, lists) = match self.keys {
            Keys::Every { step, .. } => (step.into(), 1),
            Keys::CountedPairs => (2, 1),
            Keys::Streams(_) => (1, 2),
            _ => (1, 1),
        };
        let is_counted = matches!(self.keys, Keys::Counted(_) | Keys::CountedPairs);
        let mut request: OwnedArgs = args.iter().take(first - usize::from(is_counted)).collect();
        if is_counted {
            request.push(itoa::Buffer::new().format(chosen.len()).as_bytes());
        }
        for list in 0..lists {
            for start in chosen.iter().map(|index| first + list * count + index * width) {
                (start..start + width).for_each(|at| request.push(args.at(at)));
            }
        }
        (first + lists * count * width..args.len()).for_each(|at| request.push(args.at(at)));
        request
    }
}

/// Returns one request for each group of keys, which must be in one slot.
fn parts(
    cx: &Context<'_>,
    (spec, args): (&Spec, Args<'_>),
    (mode, version): (CallMode, Version),
    groups: impl Iterator<Item: AsRef<[usize]>>,
) -> OwnerCalls {
    let positions: Vec<_> = spec.keys.positions(args).collect();
    let mut calls = OwnerCalls::new(cx, mode);
    calls.version = version;
    for group in groups {
        let keys = group.as_ref();
        calls.add(args.at(positions[keys[0]]), spec.with_keys(args, keys).as_args().iter());
    }
    calls
}

fn each_key(spec: &Spec, args: Args<'_>) -> impl Iterator<Item = [usize; 1]> + use<> {
    (0..spec.keys.positions(args).len()).map(|key| [key])
}

/// Returns an array or a map without its first line.
fn content(reply: &[u8]) -> &[u8] {
    first_line(reply).unwrap_or_default().1
}

/// Runs a command such as MGET or DEL key by key, and merges the replies.
pub(crate) fn split(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mode = if spec.is_write() { OwnerCalls::WRITE } else { CallMode::Read };
    let calls = parts(cx, (spec, args), (mode, reply.version()), each_key(spec, args));
    let replies = cx.write_all(calls)?;
    match spec.run {
        Run::Split { merge: MergePolicy::Sum, .. } => {
            reply.integer(replies.iter().filter_map(|it| integer_of(it)).sum())
        }
        Run::Split { merge: MergePolicy::Values, .. } => {
            reply.array(replies.len());
            replies.iter().for_each(|it| reply.raw(content(it)));
        }
        _ => reply.ok(),
    }
    Ok(())
}

/// Runs a command such as LMPOP or BLPOP on the first of its keys that exists.
pub(crate) fn first_pop(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let keys = spec.keys.positions(args).map(|at| args.at(at));
    if !spec.arity.accepts(args.len() + 1 - keys.len()) {
        return Err(Error::Syntax);
    }
    let probes = OwnerCalls::new(cx, CallMode::Probe);
    let types = cx.call_owners(keys.fold(probes, |calls, key| calls.with(&[b"*type", key])))?;
    let found = types.iter().position(|it| it != NO_TYPE);
    // Without any key, the command still checks its arguments.
    let mode = if found.is_some() { OwnerCalls::WRITE } else { CallMode::Probe };
    let chosen = std::iter::once([found.unwrap_or(0)]);
    let [popped] = cx.call_each(parts(cx, (spec, args), (mode, reply.version()), chosen))?;
    reply.raw(&popped);
    Ok(())
}

/// Runs a command such as MSETNX, which replies 1 if it has written all its keys and 0 if it has written none.
pub(crate) fn all_or_none(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    // A key may be named twice, so the keys of a slot stay together.
    let mut slots = BTreeMap::<_, Vec<usize>>::new();
    for (index, at) in spec.keys.positions(args).enumerate() {
        slots.entry(cx.db().slot_of(args.at(at))).or_default().push(index);
    }
    let calls =
        |cx: &Context<'_>, mode| parts(cx, (spec, args), (mode, Version::Resp2), slots.values());
    let mut is_wanted = true;
    for answer in cx.call_owners(calls(cx, CallMode::Probe))? {
        is_wanted &= integer_of(successful(&answer)?) == Some(1);
    }
    if is_wanted {
        cx.write_all(calls(cx, OwnerCalls::WRITE))?;
    }
    reply.integer(is_wanted.into());
    Ok(())
}

/// Runs XREAD or XREADGROUP stream by stream, and joins the replies.
pub(crate) fn streams(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let version = reply.version();
    let calls =
        |cx: &Context<'_>, mode| parts(cx, (spec, args), (mode, version), each_key(spec, args));
    // No stream may deliver an entry if another one fails.
    let first_mode = if spec.is_write() { CallMode::Probe } else { CallMode::Read };
    let mut found = cx.call_owners(calls(cx, first_mode))?;
    found.iter().try_for_each(|it| successful(it).map(drop))?;
    if spec.is_write() {
        found = cx.write_all(calls(cx, OwnerCalls::WRITE))?;
    }
    found.retain(|it| !is_null(it));
    match version {
        _ if found.is_empty() => reply.null_array(),
        Version::Resp2 => reply.array(found.len()),
        Version::Resp3 => reply.map(found.len()),
    }
    found.iter().for_each(|it| reply.raw(content(it)));
    Ok(())
}

/// Locks the two keys of a command such as LMOVE, and runs the read `probe` on the first. Returns its reply, or `None` if the first key
/// does not exist. Otherwise it fails if a key has another type than `name`.
pub(crate) fn probe_move(
    cx: &mut Context<'_>,
    args: Args<'_>,
    probe: &[&[u8]],
    name: &str,
) -> Result<Option<Vec<u8>>, Error> {
    let calls = OwnerCalls::new(cx, CallMode::Probe).with(&[b"*type", args.at(1)]);
    let [source, destination, found] =
        cx.call_each(calls.with(&[b"*type", args.at(2)]).with(probe))?;
    let fits = |it: &[u8]| it == NO_TYPE || it[1..].trim_ascii_end() == name.as_bytes();
    match source == NO_TYPE {
        true => Ok(None),
        false if fits(&source) && fits(&destination) => Ok(Some(found)),
        false => Err(Error::WrongType),
    }
}
