//! Tests the client with fake servers: the targets of commands, and the results of failures.

mod dedicated;
mod faults;
mod routing;
mod sharding;
mod support;
