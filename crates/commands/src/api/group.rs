//! The groups into which Redis's documentation divides the commands.

/// The chapter of the documentation in which a command stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// Commands on bits of string values.
    Bitmap,
    /// Commands on the cluster itself.
    Cluster,
    /// Commands on the client's own connection.
    Connection,
    /// Commands on keys of any type.
    Generic,
    /// Commands on places on a map, kept in sorted sets.
    Geo,
    /// Commands on hashes.
    Hash,
    /// Commands on estimates of how many different elements were added.
    HyperLogLog,
    /// Commands on lists.
    List,
    /// Commands on channels and their subscribers.
    PubSub,
    /// Commands on Lua scripts and functions.
    Scripting,
    /// Commands on the server.
    Server,
    /// Commands on sets.
    Set,
    /// Commands on sorted sets.
    SortedSet,
    /// Commands on streams.
    Stream,
    /// Commands on string values.
    String,
    /// Commands on transactions.
    Transactions,
}

impl Group {
    /// Every group, in the order of their names.
    pub const ALL: [Self; 16] = [
        Self::Bitmap,
        Self::Cluster,
        Self::Connection,
        Self::Generic,
        Self::Geo,
        Self::Hash,
        Self::HyperLogLog,
        Self::List,
        Self::PubSub,
        Self::Scripting,
        Self::Server,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::String,
        Self::Transactions,
    ];

    /// Returns the name that `COMMAND DOCS` uses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bitmap => "bitmap",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::HyperLogLog => "hyperloglog",
            Self::List => "list",
            Self::PubSub => "pubsub",
            Self::Scripting => "scripting",
            Self::Server => "server",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::String => "string",
            Self::Transactions => "transactions",
        }
    }
}
