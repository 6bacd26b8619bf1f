//! Helpers for the tests: real processes, sockets and clients, and a load that checks its replies.

pub(crate) mod background;
pub(crate) mod cluster;
pub(crate) mod etcd;
pub(crate) mod load;
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod resp;
pub(crate) mod tls;
pub(crate) mod tools;
pub(crate) mod wait;

pub(crate) use cluster::Cluster;
pub(crate) use load::Load;
pub(crate) use resp::{Client, Endpoint, Value, both_modes, unsharded};
