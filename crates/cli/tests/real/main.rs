//! Tests with real processes: the `annulet` binary, real sockets, redis-cli, telnet, redis-py.
//!
//! Each test starts a small cluster of its own, and its name states what the product guarantees. `scripts/test`
//! installs the tools; a missing tool is an error.
//!
//! Plain `cargo test` leaves these tests out. `scripts/test` runs those that `scripts/test.d/selected-real-tests.txt` names,
//! and `scripts/test --full` runs all. `cargo test --test real NAME` runs one.

mod support;

mod accounting;
mod acl;
mod admin;
mod analyze;
mod announce;
mod authentication;
mod bank_transfers;
mod blocking;
mod busy_scripts;
mod client_examples;
mod client_features;
mod client_library;
mod cluster_clients;
mod coalescing;
mod command_order;
mod compression;
mod concurrent_resizes;
mod connections;
mod crash;
mod cross_slot;
mod database_modes;
mod databases;
mod dev;
mod disk_faults;
mod drain;
mod drain_clients;
mod drain_limits;
mod drain_port;
mod error_replies;
mod etcd;
mod failover;
mod forwarding;
mod functions;
mod hash_migration;
mod hot_keys;
mod join;
mod key_groups;
mod large_migrations;
mod latency;
mod load_balancing;
mod machine_loss;
mod malicious_commands;
mod malicious_input;
mod metrics;
mod migration_faults;
mod migration_limits;
mod migrations;
mod mode_switch;
mod multi_node_commands;
mod namenode_outage;
mod namenode_restore;
mod node_identity;
mod password;
mod persistence;
mod ports;
mod pubsub;
mod queues;
mod recorded_data;
mod redis_py;
mod replicas;
mod request_parsing;
mod ring_wraparound;
mod scan;
mod scripts_across_slots;
mod second_cluster;
mod secret_rotation;
mod sentinel;
mod server;
mod server_commands;
mod settings;
mod slow_readers;
mod spill;
mod status;
mod tls;
mod topology_watch;
mod tracking;
mod transactions;
mod unsharded;
