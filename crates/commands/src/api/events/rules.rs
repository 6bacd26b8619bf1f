//! The rules by which a command's row chooses its events.

use annulet_resp::Args;

/// Which events a command reports for the keys that it has changed. An event has the class of the command's group, unless the
/// rule says otherwise.
#[derive(Clone, Copy)]
pub(crate) enum EventRule {
    /// One event that has the name of the command.
    LikeCommand,
    /// One event with this name.
    Named(&'static str),
    /// No event. A flush has none, and the readers of a consumer group report new consumers themselves.
    Silent,
    /// `rename_from` and `rename_to`.
    Rename,
    /// `move_from` and `move_to`.
    Move,
    /// `copy_to`.
    Copy,
    /// A push to one list and a pop from another, at the ends that the request names.
    ListMove,
    /// `srem` for one set and `sadd` for another.
    SetMove,
    /// `lpop` or `rpop`, as the word after the keys says.
    ListPop,
    /// `zpopmin` or `zpopmax`, as the word after the keys says.
    SortedSetPop,
    /// `zincr` if the request has the option INCR, and `zadd` otherwise.
    SortedSetAdd,
    /// `sortstore`, in the class of lists.
    SortStore,
    /// `persist` if the request has the option PERSIST, and `expire` otherwise. Both are generic events.
    KeyDeadline,
    /// `hpersist` if the request has the option PERSIST, and `hexpire` otherwise.
    FieldDeadline,
    /// `set`, and then the generic event `expire`.
    SetAndExpire,
    /// `set`, and then the generic event `expire` if an option after the value gives a deadline.
    SetOneKey,
    /// `set`, and then the generic event `expire` if an option after the last value gives a deadline.
    SetManyKeys,
    /// `hset`, and then `hexpire` if an option gives a deadline.
    SetFields,
}

/// When a command reports the event `keymiss` for a key that it has looked for and that does not exist.
#[derive(Clone, Copy)]
pub(crate) enum MissRule {
    /// The command reports the key unless it is a write.
    UnlessWrite,
    /// The command reports the key although it is a write.
    Always,
    /// The command does not report the key although it is a read.
    Never,
    /// The command reports the key if this function returns true for the request and the key.
    If(fn(Args<'_>, &[u8]) -> bool),
}
