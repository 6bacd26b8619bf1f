//! Compiles the fuzz targets without libFuzzer, and runs each on one input. A new target needs its line here.

#[path = "../fuzz/fuzz_targets/lua.rs"]
mod lua;
#[path = "../fuzz/fuzz_targets/rdb_file.rs"]
mod rdb_file;
#[path = "../fuzz/fuzz_targets/restore.rs"]
mod restore;
