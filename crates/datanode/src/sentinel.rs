//! The port for clients that are configured for Redis Sentinel (docs/guides/sentinel.md, docs/internals/client-features.md#sentinel).
//!
//! A client asks for the address of "the master", and gets that of a live node. Nothing is elected here. The answers follow
//! from what the NameNode has published.
//!
//! | module | what it does |
//! |---|---|
//! | `connection` | one connection: authentication, subscriptions and the commands beside SENTINEL |
//! | `subcommands` | the replies to SENTINEL and INFO |
//! | `events` | what a subscriber is told when its master changes |
//! | `directory` | the state of the cluster that all connections share, and the tasks that keep it current |
//! | `switch` | how a node stops its clients and gives them new masters in a planned change |
//! | `idle_clients` | how a node makes room in a crowded table of assignments |
//! | `masters` | which node is the master of a client |
//! | `assignments` | the stored table that keeps a client with its master |

mod assignments;
mod connection;
mod directory;
mod events;
mod idle_clients;
mod masters;
mod subcommands;
mod switch;

pub(crate) use self::connection::serve;
pub(crate) use self::directory::Sentinel;
pub(crate) use self::switch::switch_clients;
