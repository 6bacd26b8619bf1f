//! The state of one client connection, as far as commands read and change it.

use std::sync::Arc;

use annulet_resp::Version;
use annulet_ring::ShardedDatabases;
use annulet_store::Db;

use crate::api::acl::User;
use crate::api::dispatcher::Dispatcher;
use crate::api::server::{ClientSnapshot, Server};
use crate::api::tracking::TrackingOptions;

/// One client connection. Plain data: the DataNode owns it and does what the fields ask for.
#[derive(Clone, Debug)]
pub struct Session {
    /// Unique among the connections of the cluster, and never used again.
    pub id: u64,
    /// The database that the connection has selected.
    pub db: Db,
    /// The protocol version in which replies are written.
    pub version: Version,
    /// The name that `CLIENT SETNAME` has given the connection, or empty.
    pub name: Box<[u8]>,
    /// The name of the client library, as set by `CLIENT SETINFO LIB-NAME`.
    pub lib_name: Box<[u8]>,
    /// The version of the client library, as set by `CLIENT SETINFO LIB-VER`.
    pub lib_version: Box<[u8]>,
    /// Which requests are answered, as set by `CLIENT REPLY`.
    pub(crate) replies: ReplyMode,
    /// Whether the connection is kept when others are closed to free memory, as set by `CLIENT NO-EVICT`.
    pub no_evict: bool,
    /// Whether keys that the connection reads are not marked as used, as set by `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// Whether the client has authenticated, or did not have to. Initially set by the DataNode.
    pub authenticated: bool,
    /// The user whose permissions apply. The DataNode keeps it up to date.
    pub user: Arc<User>,
    /// Wrong passwords that the connection has sent before the right one.
    pub(crate) wrong_passwords: u32,
    /// Whether the next request is delayed. Set by a wrong password, and reset by the DataNode when the time is over.
    pub slowed_down: bool,
    /// The numbers of channels, patterns and sharded channels to which the connection has subscribed, 65535 at most. The
    /// DataNode keeps them up to date.
    pub subscriptions: [u16; 3],
    /// Whether the connection has sent `MONITOR`. The DataNode keeps it up to date.
    pub is_monitor: bool,
    /// The options of `CLIENT TRACKING`, while it is on.
    pub tracking: Option<Arc<TrackingOptions>>,
    /// Whether `CLIENT CACHING` applies to the next command. The DataNode resets it.
    pub has_caching_flag: bool,
    /// Whether the connection is to be closed after the replies so far.
    pub closing: bool,
    /// The client's address, `host:port`.
    pub remote: Box<str>,
    /// The address the client connected to, `host:port`.
    pub local: Box<str>,
    /// The file descriptor of the socket, for `CLIENT LIST`.
    pub fd: i32,
    /// When the connection was accepted, in microseconds since the epoch.
    pub connected_at_micros: u64,
    /// When the last request came in, in microseconds since the epoch.
    pub active_at_micros: u64,
    /// The name of the last command, for `CLIENT LIST`; the DataNode keeps it up to date.
    pub command: &'static str,
}

impl Session {
    /// Creates a new connection in database 0 that speaks RESP2.
    pub fn new(id: u64, remote: String, local: String, now_micros: u64) -> Self {
        Self {
            id,
            db: Db::default(),
            version: Version::default(),
            name: Box::default(),
            lib_name: Box::default(),
            lib_version: Box::default(),
            replies: ReplyMode::All,
            no_evict: false,
            no_touch: false,
            authenticated: true,
            user: User::initial_default(),
            wrong_passwords: 0,
            slowed_down: false,
            subscriptions: [0; 3],
            is_monitor: false,
            tracking: None,
            has_caching_flag: false,
            closing: false,
            remote: remote.into(),
            local: local.into(),
            fd: -1,
            connected_at_micros: now_micros,
            active_at_micros: now_micros,
            command: "NULL",
        }
    }

    /// Resets the connection to its initial state, except the name of the client library.
    pub(crate) fn reset(&mut self, sharded: ShardedDatabases) {
        self.db = Db::select(0, sharded).unwrap_or_default();
        self.version = Version::default();
        self.name = Box::default();
        self.replies = ReplyMode::All;
        self.no_evict = false;
        self.no_touch = false;
        self.tracking = None;
    }

    /// Returns whether the connection has subscriptions.
    pub fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// Returns the memory of the names and prefixes that the client has given, in bytes.
    pub fn names_bytes(&self) -> usize {
        self.tracking.as_deref().map_or(0, TrackingOptions::prefix_bytes)
            + self.name.len()
            + self.lib_name.len()
            + self.lib_version.len()
    }

    /// Returns whether the client wants all replies.
    pub fn wants_every_reply(&self) -> bool {
        self.replies == ReplyMode::All
    }

    /// Returns whether the client wants the reply to the current request. Call it exactly once for every request, even if it
    /// failed.
    pub fn wants_reply(&mut self) -> bool {
        match self.replies {
            ReplyMode::All => true,
            ReplyMode::None => false,
            ReplyMode::SkipNext => {
                self.replies = ReplyMode::SkipThis;
                false
            }
            ReplyMode::SkipThis => {
                self.replies = ReplyMode::All;
                false
            }
        }
    }

    /// Returns what `CLIENT LIST` shows of this connection at `now_micros`.
    pub fn snapshot(&self, now_micros: u64) -> ClientSnapshot {
        let seconds_since = |micros: u64| now_micros.saturating_sub(micros) / 1_000_000;
        ClientSnapshot {
            id: self.id,
            remote: self.remote.to_string(),
            local: self.local.to_string(),
            fd: self.fd,
            user: Arc::clone(&self.user),
            name: self.name.to_vec(),
            age_seconds: seconds_since(self.connected_at_micros),
            idle_seconds: seconds_since(self.active_at_micros),
            db: self.db,
            version: self.version,
            no_evict: self.no_evict,
            no_touch: self.no_touch,
            is_blocked: false,
            is_monitor: self.is_monitor,
            tracking: self.tracking.clone(),
            is_redirect_broken: false,
            subscriptions: self.subscriptions,
            command: self.command,
            lib_name: self.lib_name.to_vec(),
            lib_version: self.lib_version.to_vec(),
        }
    }
}

/// Which requests of a connection are answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyMode {
    /// Every request is answered.
    All,
    /// No request is answered.
    None,
    /// Every request but the next is answered. The request that sets this has no reply itself.
    SkipNext,
    /// Every one but the current one.
    SkipThis,
}

/// The context of a command without keys: its connection, the server, and the time.
pub struct SessionContext<'a> {
    /// Microseconds since the epoch.
    pub now_micros: u64,
    /// The connection.
    pub session: &'a mut Session,
    /// The server.
    pub server: &'a dyn Server,
    /// The command table.
    pub dispatcher: &'a dyn Dispatcher,
}
