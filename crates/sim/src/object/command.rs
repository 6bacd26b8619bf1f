//! The operations on objects, and their requests.

use annulet_net::sim::Random;

use super::{MEMBERS, ObjectKind};

/// Number of entries to which a stream is trimmed.
pub(super) const STREAM_ENTRIES_MAX: usize = 4;
/// Timeout of a blocking pop, in seconds.
const BLOCKING_TIMEOUT: &str = "0.06";

const UNLOCK_SCRIPT: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";
const TRANSFER_SCRIPT: &str = "local from = redis.call('DECRBY', KEYS[1], ARGV[1]) \
     return {from, redis.call('INCRBY', KEYS[2], ARGV[1])}";
const BALANCES_SCRIPT: &str =
    "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('GET', key) end return all";
/// Declares no key, and writes what it has read.
const SWAP_SCRIPT: &str = "local a, b = redis.call('GET', ARGV[1]) or 0, redis.call('GET', ARGV[2]) or 0 \
     redis.call('SET', ARGV[1], b) redis.call('SET', ARGV[2], a) return redis.call('MGET', ARGV[1], ARGV[2])";

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListEnd {
    Left,
    Right,
}

/// The means by which several commands are made atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Atomicity {
    Transaction,
    Script,
}

/// An atomic operation on one object. Every `value` is unique in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Set { value: i64 },
    Lock { holder: i64 },
    Unlock { holder: i64 },
    HashRead,
    HashSet { field: u8, value: i64 },
    HashIncrement { field: u8 },
    HashDelete { field: u8 },
    SetRead,
    SetAdd { member: u8 },
    SetRemove { member: u8 },
    SortedRead,
    SortedAdd { member: u8, value: i64 },
    SortedIncrement { member: u8 },
    SortedPopMin,
    ListRead,
    Push { end: ListEnd, value: i64 },
    Pop { end: ListEnd },
    BlockingPop,
    StreamRead,
    StreamAdd { value: i64 },
    Balances { by: Atomicity },
    Transfer { from: u8, to: u8, amount: i64, by: Atomicity },
    GetAll,
    CountAll,
    SetAll { value: i64 },
    DeleteAll,
    GetOne { member: u8 },
    IncrementOne { member: u8 },
    Swap { first: u8, second: u8 },
    Copy { from: u8, to: u8 },
    ReadLists,
    PushTo { member: u8, value: i64 },
    BlockingPopAny,
    BlockingMove { from: u8, to: u8 },
    FlushBySwitch,
}

impl Command {
    /// Returns the command that reads all of an object.
    pub(crate) fn read(kind: ObjectKind) -> Self {
        match kind {
            ObjectKind::Register | ObjectKind::Lock => Self::Get,
            ObjectKind::Hash => Self::HashRead,
            ObjectKind::Set => Self::SetRead,
            ObjectKind::SortedSet => Self::SortedRead,
            ObjectKind::List | ObjectKind::Queue => Self::ListRead,
            ObjectKind::Stream => Self::StreamRead,
            ObjectKind::Bank => Self::Balances { by: Atomicity::Transaction },
            ObjectKind::Spread => Self::GetAll,
            ObjectKind::SpreadQueue => Self::ReadLists,
        }
    }

    /// Returns a random command. `holder` identifies the client; `value` has not been used yet.
    pub(crate) fn random(kind: ObjectKind, random: &mut Random, holder: i64, value: i64) -> Self {
        let member = random.below(MEMBERS.into()) as u8;
        let (end, by) = match random.percent(50) {
            true => (ListEnd::Left, Atomicity::Transaction),
            false => (ListEnd::Right, Atomicity::Script),
        };
        let next = (member + 1) % MEMBERS;
        // Pops are more frequent than pushes, so that lists stay short and blocking pops have to wait.
        match (kind, random.below(10)) {
            (ObjectKind::Bank, 0..3) => Self::Balances { by },
            (_, 0) => Self::read(kind),
            (ObjectKind::Spread, 1) => Self::Balances { by },
            (ObjectKind::Spread, 2) if member == 0 => Self::DeleteAll,
            (ObjectKind::Spread, 2) => Self::CountAll,
            (ObjectKind::Spread, 3..5) => Self::SetAll { value },
            (ObjectKind::Spread, 5) => Self::IncrementOne { member },
            (ObjectKind::Spread, 6) if by == Atomicity::Script => {
                Self::Swap { first: member, second: next }
            }
            (ObjectKind::Spread, 6) => Self::Copy { from: member, to: next },
            (ObjectKind::SpreadQueue, 1..5) => Self::PushTo { member, value },
            (ObjectKind::SpreadQueue, 5) => Self::BlockingMove { from: member, to: next },
            (ObjectKind::SpreadQueue, _) => Self::BlockingPopAny,
            (ObjectKind::Register, _) => Self::Set { value },
            (ObjectKind::Lock, 1..5) => Self::Lock { holder },
            (ObjectKind::Lock, _) => Self::Unlock { holder },
            (ObjectKind::Hash, 1..4) => Self::HashSet { field: member, value },
            (ObjectKind::Hash, 4..8) => Self::HashIncrement { field: member },
            (ObjectKind::Hash, _) => Self::HashDelete { field: member },
            (ObjectKind::Set, 1..6) => Self::SetAdd { member },
            (ObjectKind::Set, _) => Self::SetRemove { member },
            (ObjectKind::SortedSet, 1..4) => Self::SortedAdd { member, value },
            (ObjectKind::SortedSet, 4..7) => Self::SortedIncrement { member },
            (ObjectKind::SortedSet, _) => Self::SortedPopMin,
            (ObjectKind::List, 1..5) => Self::Push { end, value },
            (ObjectKind::List, _) => Self::Pop { end },
            (ObjectKind::Queue, 1..5) => Self::Push { end: ListEnd::Right, value },
            (ObjectKind::Queue, _) => Self::BlockingPop,
            (ObjectKind::Stream, _) => Self::StreamAdd { value },
            (ObjectKind::Bank | ObjectKind::Spread, _) => {
                Self::Transfer { from: member, to: next, amount: value, by }
            }
        }
    }

    /// Returns a pipeline of commands on single keys of a spread object, each in another slot than the one before.
    pub(crate) fn random_pipeline(random: &mut Random) -> Vec<Self> {
        let first = random.below(MEMBERS.into());
        // A long pipeline with writes runs as one transaction.
        let length = if random.percent(50) { 5 } else { 12 };
        let write_percent = [0, 50, 100][random.below(3) as usize];
        let command = |position| {
            let member = (position % u64::from(MEMBERS)) as u8;
            if random.percent(write_percent) {
                Self::IncrementOne { member }
            } else {
                Self::GetOne { member }
            }
        };

        (first..first + length).map(command).collect()
    }

    /// Returns the requests for the object with this key. The reply to the last one is the command's reply.
    pub(crate) fn requests(self, key: &str) -> Vec<Vec<String>> {
        let members = |prefix: &str| -> Vec<String> {
            (0..MEMBERS).map(|member| format!("{prefix}{member}")).collect()
        };
        let line = match self {
            Self::FlushBySwitch => unreachable!("the administrator sends this to the NameNode"),
            Self::Get => format!("GET {key}"),
            Self::GetAll => format!("MGET {}", members(&format!("{key}:")).join(" ")),
            Self::CountAll => format!("EXISTS {}", members(&format!("{key}:")).join(" ")),
            Self::DeleteAll => format!("DEL {}", members(&format!("{key}:")).join(" ")),
            Self::SetAll { value } => {
                format!("MSET {} {value}", members(&format!("{key}:")).join(&format!(" {value} ")))
            }
            Self::GetOne { member } => format!("GET {key}:{member}"),
            Self::IncrementOne { member } => format!("INCR {key}:{member}"),
            Self::Swap { first, second } => {
                return script(SWAP_SCRIPT, &format!("0 {key}:{first} {key}:{second}"));
            }
            Self::Copy { from, to } => format!("COPY {key}:{from} {key}:{to} REPLACE"),
            Self::ReadLists => {
                return transaction(&Vec::from_iter(
                    (0..MEMBERS).map(|it| format!("LRANGE {key}:{it} 0 -1")),
                ));
            }
            Self::PushTo { member, value } => format!("RPUSH {key}:{member} {value}"),
            Self::BlockingPopAny => {
                format!("BLPOP {} {BLOCKING_TIMEOUT}", members(&format!("{key}:")).join(" "))
            }
            Self::BlockingMove { from, to } => {
                format!("BLMOVE {key}:{from} {key}:{to} LEFT RIGHT {BLOCKING_TIMEOUT}")
            }
            Self::Set { value } => format!("SET {key} {value}"),
            Self::Lock { holder } => format!("SET {key} {holder} NX"),
            Self::Unlock { holder } => return script(UNLOCK_SCRIPT, &format!("1 {key} {holder}")),
            Self::HashRead => format!("HMGET {key} {}", members("").join(" ")),
            Self::HashSet { field, value } => format!("HSET {key} {field} {value}"),
            Self::HashIncrement { field } => format!("HINCRBY {key} {field} 1"),
            Self::HashDelete { field } => format!("HDEL {key} {field}"),
            Self::SetRead => format!("SMISMEMBER {key} {}", members("").join(" ")),
            Self::SetAdd { member } => format!("SADD {key} {member}"),
            Self::SetRemove { member } => format!("SREM {key} {member}"),
            Self::SortedRead => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            Self::SortedAdd { member, value } => format!("ZADD {key} {value} {member}"),
            Self::SortedIncrement { member } => format!("ZINCRBY {key} 1 {member}"),
            Self::SortedPopMin => format!("ZPOPMIN {key}"),
            Self::ListRead => format!("LRANGE {key} 0 -1"),
            Self::Push { end: ListEnd::Left, value } => format!("LPUSH {key} {value}"),
            Self::Push { end: ListEnd::Right, value } => format!("RPUSH {key} {value}"),
            Self::Pop { end: ListEnd::Left } => format!("LPOP {key}"),
            Self::Pop { end: ListEnd::Right } => format!("RPOP {key}"),
            Self::BlockingPop => format!("BLPOP {key} {BLOCKING_TIMEOUT}"),
            Self::StreamRead => format!("XRANGE {key} - +"),
            // The ids are 1-0, 1-1 and so on, whatever the node's clock says.
            Self::StreamAdd { value } => {
                format!("XADD {key} MAXLEN {STREAM_ENTRIES_MAX} 1-* value {value}")
            }
            Self::Balances { by: Atomicity::Transaction } => {
                return transaction(&members(&format!("GET {key}:")));
            }
            Self::Balances { by: Atomicity::Script } => {
                let keys = members(&format!("{key}:")).join(" ");
                return script(BALANCES_SCRIPT, &format!("{MEMBERS} {keys}"));
            }
            Self::Transfer { from, to, amount, by: Atomicity::Transaction } => {
                return transaction(&[
                    format!("DECRBY {key}:{from} {amount}"),
                    format!("INCRBY {key}:{to} {amount}"),
                ]);
            }
            Self::Transfer { from, to, amount, by: Atomicity::Script } => {
                return script(TRANSFER_SCRIPT, &format!("2 {key}:{from} {key}:{to} {amount}"));
            }
        };
        vec![words(&line)]
    }
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn script(text: &str, arguments: &str) -> Vec<Vec<String>> {
    vec![[vec!["EVAL".to_owned(), text.to_owned()], words(arguments)].concat()]
}

fn transaction(lines: &[String]) -> Vec<Vec<String>> {
    let lines = lines.iter().map(String::as_str);
    ["MULTI"].into_iter().chain(lines).chain(["EXEC"]).map(words).collect()
}
