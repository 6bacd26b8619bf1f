//! Tests the client with fake servers: the targets of commands, and the results of failures.

mod dedicated;
mod faults;
mod json;
mod routing;
mod sharding;
mod spans;
mod support;
