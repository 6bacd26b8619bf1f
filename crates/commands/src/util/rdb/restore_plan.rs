//! The commands that create the value of a payload on a server: RESTORE, or for a large value many small ones.

use std::borrow::Cow;

use annulet_resp::Error;
use annulet_store::UnixMillis;
use annulet_store::value::{AnyCollection, Collection, Stream, StreamId};

use super::read::{DecodedValue, decode};
use super::{RdbDialect, stream_write, types, write};

/// The longest payload that is sent with one RESTORE, in bytes. A request must fit into the buffers of a small node.
const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;
/// A command with a part of a value ends when it has this many bytes or arguments.
const PART_BYTES_MAX: usize = 256 * 1024;
const PART_ARGUMENTS_MAX: usize = 2048;

/// The arguments of a command, with its name.
pub type CommandArgs<'a> = Vec<Cow<'a, [u8]>>;
type Commands<'a> = Box<dyn Iterator<Item = CommandArgs<'a>> + 'a>;

/// A value, ready to be sent to a server.
pub struct RestorePlan(Plan, RdbDialect);

enum Plan {
    Whole(Vec<u8>),
    InParts(DecodedValue),
}

impl RestorePlan {
    /// Plans the restore of a payload. Only one that is large, or a hash with deadlines, is decoded.
    ///
    /// # Errors
    /// The error of RESTORE, when the payload is decoded and invalid.
    pub fn new(payload: Vec<u8>) -> Result<Self, Error> {
        // Types 22 to 25 are hashes with deadlines. Valkey uses 22 for its own format.
        let has_deadlines = matches!(
            payload.first(),
            Some(types::HASH_WITH_DEADLINES_PRE_GA..=types::HASH_LISTPACK_WITH_DEADLINES)
        );
        if has_deadlines || payload.len() > PAYLOAD_BYTES_MAX {
            return decode(&payload, u64::MAX)
                .map(|value| Self(Plan::InParts(value), RdbDialect::Redis));
        }
        Ok(Self(Plan::Whole(payload), RdbDialect::Redis))
    }

    /// Plans the restore of a payload of annulet's DUMP on a server that reads `dialect`.
    ///
    /// # Errors
    /// The error of RESTORE, when the payload is decoded and invalid.
    pub fn for_dialect(payload: Vec<u8>, dialect: RdbDialect) -> Result<Self, Error> {
        if payload.first() != Some(&types::STREAM_WITH_ACTIVE_TIMES) {
            return Self::new(payload).map(|plan| Self(plan.0, dialect));
        }
        let plan = match decode(&payload, u64::MAX)? {
            // A string of an ambiguous length would crash some servers. With XADD, each server encodes it in its own way.
            DecodedValue::Collection(AnyCollection::Stream(stream))
                if payload.len() <= PAYLOAD_BYTES_MAX
                    && !stream_write::has_ambiguous_length(stream.view()) =>
            {
                Plan::Whole(write::stream(stream.view(), dialect))
            }
            value => Plan::InParts(value),
        };
        Ok(Self(plan, dialect))
    }

    /// Returns whether a payload of annulet's DUMP is a hash.
    pub fn is_hash(&self) -> bool {
        match &self.0 {
            Plan::Whole(payload) => payload.first() == Some(&types::HASH),
            Plan::InParts(value) => {
                matches!(value, DecodedValue::Collection(AnyCollection::Hash(_)))
            }
        }
    }

    /// Checks that a node with enough memory can decode the value. Returns whether it is a collection without elements. Redis and
    /// Valkey skip such a key in a file.
    ///
    /// # Errors
    /// The error of RESTORE.
    pub fn check_is_empty(&self) -> Result<bool, Error> {
        match &self.0 {
            Plan::Whole(payload) => decode(payload, 0).map(|value| value.is_empty()),
            Plan::InParts(value) => Ok(value.is_empty()),
        }
    }

    /// Returns the deadlines of the fields of a hash, in milliseconds since 1970.
    pub fn field_deadlines(&self) -> impl Iterator<Item = u64> {
        let hash = match &self.0 {
            Plan::InParts(DecodedValue::Collection(AnyCollection::Hash(hash))) => Some(hash.view()),
            Plan::InParts(_) | Plan::Whole(_) => None,
        };
        let fields = hash.into_iter().flat_map(|hash| hash.iter(UnixMillis(0)));
        fields.filter_map(|field| Some(field.deadline?.0))
    }

    /// Returns the commands that set `key` to the value, whatever it holds. Deadlines are in milliseconds since 1970, and appear
    /// as arguments of RESTORE with ABSTTL, PEXPIREAT and HPEXPIREAT.
    pub fn commands<'a>(
        &'a self,
        key: &'a [u8],
        expires_at: Option<i64>,
    ) -> impl Iterator<Item = CommandArgs<'a>> {
        // For RESTORE, 0 means no deadline.
        let expires_at = expires_at.map(|deadline| deadline.max(1));
        let command = move |name, rest: Vec<_>| [vec![word(name), key.into()], rest].concat();
        let commands: Commands<'a> = match &self.0 {
            Plan::Whole(payload) => {
                let deadline = text(expires_at.unwrap_or(0));
                let rest = vec![deadline, payload.into(), word("REPLACE"), word("ABSTTL")];
                Box::new([command("RESTORE", rest)].into_iter())
            }
            Plan::InParts(value) => {
                let expire = expires_at.map(|deadline| command("PEXPIREAT", vec![text(deadline)]));
                Box::new(
                    [command("DEL", vec![])]
                        .into_iter()
                        .chain(parts(key, value, self.1))
                        .chain(expire),
                )
            }
        };
        commands
    }
}

fn word(word: &'static str) -> Cow<'static, [u8]> {
    word.as_bytes().into()
}

fn text(value: impl ToString) -> Cow<'static, [u8]> {
    value.to_string().into_bytes().into()
}

/// Returns the commands that build a value in a key that does not exist.
fn parts<'a>(key: &'a [u8], value: &'a DecodedValue, dialect: RdbDialect) -> Commands<'a> {
    let collection = match value {
        DecodedValue::String(string) => {
            return batches("APPEND", key, string.chunks(PART_BYTES_MAX).map(|it| [it.into()]));
        }
        DecodedValue::Collection(collection) => collection,
    };
    match collection {
        AnyCollection::List(list) => {
            batches("RPUSH", key, list.view().iter().map(|it| [it.into()]))
        }
        AnyCollection::Set(set) => batches("SADD", key, set.view().iter().map(|it| [it.into()])),
        AnyCollection::SortedSet(set) => {
            let members = set.view().iter();
            batches("ZADD", key, members.map(|(it, score)| [text(format!("{score:e}")), it.into()]))
        }
        AnyCollection::Hash(hash) => {
            let fields = || hash.view().iter(UnixMillis(0));
            let deadlines = fields().filter_map(move |field| {
                let start = [word("HPEXPIREAT"), key.into(), text(field.deadline?.0)];
                Some([start, [word("FIELDS"), word("1"), field.name.into()]].concat())
            });
            let values = fields().map(|field| [field.name.into(), field.value.into()]);
            Box::new(batches("HSET", key, values).chain(deadlines))
        }
        AnyCollection::Stream(stream) => stream_parts(key, stream, dialect),
    }
}

/// Restores the consumer groups alone, since no other command sets all their times. Then adds the entries and sets the counters.
/// That RESTORE is not split. It takes about 41 bytes for each pending entry, and fails above the limit for a request.
fn stream_parts<'a>(key: &'a [u8], stream: &'a Stream, dialect: RdbDialect) -> Commands<'a> {
    let stream = stream.view();
    let id = |id: StreamId| text(format!("{}-{}", id.ms, id.seq));
    let groups =
        vec![word("RESTORE"), key.into(), word("0"), write::groups_only(stream, dialect).into()];
    let entries = stream.range(StreamId::MIN, StreamId::MAX).map(move |entry| {
        let fields = entry.fields.into_iter().flat_map(|(name, value)| [name.into(), value.into()]);
        [word("XADD"), key.into(), id(entry.id)].into_iter().chain(fields).collect()
    });
    let counters = vec![
        word("XSETID"),
        key.into(),
        id(stream.last_id()),
        word("ENTRIESADDED"),
        text(stream.entries_added()),
        word("MAXDELETEDID"),
        id(stream.max_deleted_id()),
    ];
    Box::new([groups].into_iter().chain(entries).chain([counters]))
}

/// Returns commands of one name that together have all `members` as arguments.
fn batches<'a, const N: usize>(
    name: &'static str,
    key: &'a [u8],
    mut members: impl Iterator<Item = [Cow<'a, [u8]>; N]> + 'a,
) -> Commands<'a> {
    Box::new(std::iter::from_fn(move || {
        let mut words = vec![word(name), key.into()];
        let mut bytes = 0;
        while bytes < PART_BYTES_MAX
            && words.len() < PART_ARGUMENTS_MAX
            && let Some(member) = members.next()
        {
            bytes += member.iter().map(|word| word.len()).sum::<usize>();
            words.extend(member);
        }
        (words.len() > 2).then_some(words)
    }))
}
