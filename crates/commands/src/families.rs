//! The commands, one module per group of Redis's documentation. Each lists its commands in `ROWS`.
//!
//! A command is a synchronous function without state of its own. It works in this order:
//!
//! 1. It parses its arguments and checks the types of its keys, reporting errors in the order in which Redis does.
//! 2. If its time grows with a value or a count, it declares its cost with `cx.budget`.
//! 3. It changes keys and writes its reply.
//!
//! A command that fails has changed nothing, so the caller may run it again on an offload thread. The transcripts at the top of
//! the files run as tests.

pub(crate) mod bitmap;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod key;
pub(crate) mod list;
pub(crate) mod pubsub;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;
