//! Appends advice to `-OOM` errors, if one command would make room (docs/internals/databases.md#large-databases).

use annulet_resp::Error;
use annulet_store::Db;

use crate::node::Node;

/// What an operator can do about an `-OOM`, besides adding memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OomAdvice {
    /// No command would make room.
    None,
    /// Sharding this database would use the free memory of other nodes.
    Shard(u8),
    /// The sharded databases evict only keys with an expiry time, and could evict all keys.
    EvictAllKeys {
        /// A sharded database. In an unsharded one, the command would change the policy of the queues.
        db: u8,
        /// Whether a new `maxmemory-policy` would apply to the unsharded databases too.
        has_single_policy: bool,
    },
}

impl OomAdvice {
    /// Returns the advice for a command in `db` that this node refuses.
    #[cold]
    pub(super) fn new(node: &Node, db: Db) -> Self {
        if db.is_unsharded() {
            node.network.database_to_shard.lock().map_or(Self::None, Self::Shard)
        } else if node.memory.policy(db.kind()).rule().is_some_and(|rule| rule.volatile_only) {
            Self::EvictAllKeys {
                db: db.number(),
                has_single_policy: node.settings.initial.has_single_policy,
            }
        } else {
            Self::None
        }
    }

    /// Appends the advice to an error. The text of Redis stays at the start, where clients look for it.
    #[cold]
    pub(super) fn append_to(self, error: Error) -> Error {
        Error::Other(match self {
            Self::None => return error,
            Self::Shard(db) => format!(
                "{error} Other nodes have room, but database {db} is unsharded: if it is a cache, spread it with \"annulet shard {db}\""
            ),
            Self::EvictAllKeys { db, has_single_policy } => format!(
                "{error} Only keys with an expiry time are evicted: if all {}databases are pure caches, send \"CONFIG SET maxmemory-policy allkeys-lru\" in database {db}",
                if has_single_policy { "" } else { "sharded " }
            ),
        })
    }
}
