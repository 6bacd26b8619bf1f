//! Appends advice to the `-OOM` errors of an unsharded database, if other nodes have room (docs/decisions/0091).

use annulet_resp::Error;
use annulet_store::Db;

use crate::node::Node;

/// The advice to shard a database, if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OomAdvice {
    database_to_shard: Option<u8>,
}

impl OomAdvice {
    /// Returns the advice for a command in `db` that this node refuses.
    #[cold]
    pub(super) fn new(node: &Node, db: Db) -> Self {
        let advised = *node.network.database_to_shard.lock();
        Self { database_to_shard: advised.filter(|_| db.is_unsharded()) }
    }

    /// Appends the advice to an error. The text of Redis stays at the start, where clients look for it.
    #[cold]
    pub(super) fn append_to(self, error: Error) -> Error {
        let Some(db) = self.database_to_shard else { return error };
        Error::Other(format!(
            "{error} Other nodes have room, but database {db} is unsharded: if it is a cache, spread it with \"annulet shard {db}\""
        ))
    }
}
