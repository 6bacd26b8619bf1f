//! The tests of the commands, in one binary because each binary takes time to link. A new file needs its line here.

mod acl_files;
mod catalogue;
mod cluster;
mod costs;
mod events;
mod fuzz_targets;
mod harness;
mod hashes;
mod keys;
mod memory;
mod migration;
mod payloads;
mod rdb_files;
mod scan;
mod scripts;
mod sessions;
mod sorted_sets;
mod streams;
mod strings;
mod transcripts;
