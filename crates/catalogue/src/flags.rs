//! Flags of a command: what it does to keys, when it may run, and which access categories it belongs to.

/// A set of command flags. Build one with [`Flags::and`]: `Flags::READ.and(Flags::FAST)`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Flags(u64);

impl Flags {
    /// No flags.
    pub const NONE: Self = Self(0);

    /// Reads keys and changes none.
    pub const READ: Self = Self(1 << 0);
    /// May change keys.
    pub const WRITE: Self = Self(1 << 1);
    /// Takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 2);
    /// May need more memory, refused when there is none left.
    pub const DENY_OOM: Self = Self(1 << 3);
    /// An operator's command.
    pub const ADMIN: Self = Self(1 << 4);
    /// Not allowed in scripts.
    pub const NO_SCRIPT: Self = Self(1 << 5);
    /// Allowed while a data set is being loaded.
    pub const LOADING: Self = Self(1 << 6);
    /// Allowed while the data may be stale.
    pub const STALE: Self = Self(1 << 7);
    /// Allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 8);
    /// Not shown to monitors.
    pub const SKIP_MONITOR: Self = Self(1 << 9);
    /// Not entered in the slow log.
    pub const SKIP_SLOW_LOG: Self = Self(1 << 10);
    /// Allowed while a script has been running too long.
    pub const ALLOW_BUSY: Self = Self(1 << 11);
    /// The command may keep its connection waiting.
    pub const BLOCKING: Self = Self(1 << 23);

    /// Publishes or receives messages; access category `@pubsub`.
    pub const PUBSUB: Self = Self(1 << 25);
    /// May be called without any key, as a script may.
    pub const NO_MANDATORY_KEYS: Self = Self(1 << 26);
    /// Not allowed between MULTI and EXEC.
    pub const NO_MULTI: Self = Self(1 << 27);
    /// Not allowed while a replica loads a data set beside the old one.
    pub const NO_ASYNC_LOADING: Self = Self(1 << 28);
    /// The command may write although it changes no value: PFCOUNT keeps the count in the key.
    pub const MAY_REPLICATE: Self = Self(1 << 29);

    /// Replaces a value without looking at the old one.
    pub const OVERWRITE: Self = Self(1 << 12);
    /// Returns or uses the value of the key.
    pub const ACCESS: Self = Self(1 << 13);
    /// Changes the value of the key.
    pub const UPDATE: Self = Self(1 << 14);
    /// Adds data to the key and changes no existing data.
    pub const INSERT: Self = Self(1 << 15);
    /// Removes the key.
    pub const DELETE: Self = Self(1 << 16);
    /// Options decide which of the key flags hold.
    pub const VARIABLE: Self = Self(1 << 17);

    /// The key specification describes channels instead of keys: see [`Keys::Channels`](crate::Keys::Channels).
    pub const NOT_KEY: Self = Self(1 << 30);

    /// Access category `@keyspace`.
    pub const KEYSPACE: Self = Self(1 << 18);
    /// Access category `@connection`.
    pub const CONNECTION: Self = Self(1 << 19);
    /// Access category `@admin` without the flag [`ADMIN`](Self::ADMIN): clients send the command, too. Only ROLE has it.
    pub const CALLED_ADMIN: Self = Self(1 << 24);
    /// Access category `@dangerous`.
    pub const DANGEROUS: Self = Self(1 << 20);
    /// Access categories `@set`, `@sortedset` and `@list`, whatever the group is: SORT takes each of them.
    pub const SORTS: Self = Self(1 << 31);

    /// Changes how the next request is read or where it goes, so a batch of requests ends here.
    pub const ENDS_BATCH: Self = Self(1 << 21);
    /// Has subcommands: the rows that follow it in the table as `name|subcommand`.
    pub const CONTAINER: Self = Self(1 << 22);

    /// Starts only when all earlier requests of its connection have finished.
    pub const AFTER_EARLIER_REPLIES: Self = Self(1 << 32);
    /// Changes how the connection's later commands run, so it has to be sent before MULTI.
    pub const BEFORE_MULTI: Self = Self(1 << 33);
    /// Allowed for a RESP2 client that has subscriptions.
    pub const ALLOW_SUBSCRIBED: Self = Self(1 << 34);
    /// Needs the cluster, so a node that is loading refuses it in spite of [`LOADING`](Self::LOADING).
    pub const NEEDS_CLUSTER: Self = Self(1 << 35);
    /// Does not end the effect of a CLIENT CACHING before it. All subcommands of CLIENT have this flag.
    pub const KEEPS_CACHING: Self = Self(1 << 36);
    /// Removes all keys of a database.
    pub const FLUSH: Self = Self(1 << 37);
    /// Concerns all databases, and not only the selected one.
    pub const ALL_DATABASES: Self = Self(1 << 38);
    /// Takes time for each key of the database.
    pub const VISITS_ALL_KEYS: Self = Self(1 << 39);
    /// Returns the values of keys that it does not name.
    pub const READS_UNNAMED_KEYS: Self = Self(1 << 40);
    /// Runs a script that it names by its SHA1.
    pub const SCRIPT_BY_SHA1: Self = Self(1 << 41);
    /// Runs a function of a library.
    pub const CALLS_FUNCTION: Self = Self(1 << 42);
    /// Has the commands of a transaction as its arguments. Only nodes send such a command.
    pub const TRANSACTION_PARTS: Self = Self(1 << 43);
    /// Loads its value itself if the value was spilled to disk.
    pub const LOADS_OWN_VALUE: Self = Self(1 << 44);
    /// Is a write that never changes the value of its key, only its deadline.
    pub const KEEPS_VALUE: Self = Self(1 << 45);
    /// Any argument may be a password, so the slow log and MONITOR show none.
    pub const SECRET_ARGUMENTS: Self = Self(1 << 46);
    /// Any argument after the first may be a password. The name of a subcommand counts as the first argument.
    pub const SECRET_OPTIONS: Self = Self(1 << 47);
    /// The arguments of this container's subcommands are settings, and the values of some settings are passwords.
    pub const SECRET_SETTINGS: Self = Self(1 << 48);
    /// Takes the arguments of MOVE, and moves a key to another database, which may be on another node.
    pub const MOVES_TO_DATABASE: Self = Self(1 << 49);
    /// Takes the arguments of COPY, and may copy a key to another database, which may be on another node.
    pub const COPIES_TO_DATABASE: Self = Self(1 << 50);
    /// Never looks at the values of its keys, so values that were spilled to disk are not loaded for it.
    pub const IGNORES_VALUES: Self = Self(1 << 51);
    /// Is a read that has to run once for each request, because its reply is random or because it is called for a side effect.
    pub const NO_COALESCING: Self = Self(1 << 52);
    /// Is a write that runs on a full node too, but may store a compressed value as a plain one. So keys are evicted before it.
    pub const MAY_DECOMPRESS: Self = Self(1 << 53);
    /// Is a command of a plain cache. A transaction that has only such commands needs no key group.
    pub const PLAIN_CACHE: Self = Self(1 << 54);

    /// Returns the union of both sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether any flag of `other` is in this set.
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns whether every flag of `other` is in this set.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the flags of the command itself, in the order in which `COMMAND INFO` reports them.
    pub fn command_names(self) -> impl Iterator<Item = &'static str> + Clone {
        self.named(&[
            (Self::WRITE, "write"),
            (Self::READ, "readonly"),
            (Self::DENY_OOM, "denyoom"),
            (Self::ADMIN, "admin"),
            (Self::PUBSUB, "pubsub"),
            (Self::NO_SCRIPT, "noscript"),
            (Self::BLOCKING, "blocking"),
            (Self::LOADING, "loading"),
            (Self::STALE, "stale"),
            (Self::SKIP_MONITOR, "skip_monitor"),
            (Self::SKIP_SLOW_LOG, "skip_slowlog"),
            (Self::FAST, "fast"),
            (Self::NO_AUTH, "no_auth"),
            (Self::NO_MANDATORY_KEYS, "no_mandatory_keys"),
            (Self::NO_ASYNC_LOADING, "no_async_loading"),
            (Self::NO_MULTI, "no_multi"),
            (Self::ALLOW_BUSY, "allow_busy"),
        ])
    }

    /// Returns the flags of a key specification: `RO`, `OW`, `RM` or `RW`, then the details.
    pub fn key_names(self) -> impl Iterator<Item = &'static str> + Clone {
        let has = |flags| self.contains(flags);
        let class = if has(Self::NOT_KEY) {
            None
        } else if has(Self::READ) && !has(Self::MAY_REPLICATE) {
            Some("RO")
        } else if has(Self::OVERWRITE) {
            Some("OW")
        } else if has(Self::DELETE.and(Self::KEYSPACE)) && !has(Self::ACCESS) {
            Some("RM")
        } else if has(Self::WRITE) || has(Self::ACCESS) || has(Self::UPDATE) || has(Self::INSERT) {
            Some("RW")
        } else {
            // WATCH looks at keys without reading them.
            Some("RO")
        };
        let details = self.named(&[
            (Self::ACCESS, "access"),
            (Self::UPDATE, "update"),
            (Self::INSERT, "insert"),
            (Self::DELETE, "delete"),
            (Self::NOT_KEY, "not_key"),
            (Self::VARIABLE, "variable_flags"),
        ]);
        class.into_iter().chain(details)
    }

    fn named(
        self,
        names: &'static [(Self, &'static str)],
    ) -> impl Iterator<Item = &'static str> + Clone {
        names.iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| *name)
    }
}
