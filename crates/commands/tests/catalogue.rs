//! The table of commands against Redis 7.2, and what is made from the table: `docs/reference/commands.md` and the routes that the
//! client library reads. A test that finds one of these files out of date writes it anew and fails; run it again, and
//! commit the file.

mod documentation;
mod internal_flags;
mod reference;
mod routes;

use std::fs;
use std::path::Path;

use annulet_commands::TABLE;

use crate::harness::Harness;
use reference::Facts;

#[test]
fn every_command_describes_itself_as_redis_does() {
    let mut server = Harness::new();
    let differences: Vec<String> = TABLE
        .iter()
        // It takes the option FORCE, so its arity differs.
        .filter(|spec| spec.name != "script|kill")
        // Scripts may call it, as in later versions of Redis.
        .filter(|spec| spec.name != "waitaof")
        .filter_map(|spec| {
            let ours = Facts::ours(&mut server, spec);
            let theirs = Facts::of_redis(spec.name)?;
            (ours != theirs).then(|| format!("\n ours: {ours}\nRedis: {theirs}\n"))
        })
        .collect();
    assert!(differences.is_empty(), "{}", differences.concat());
}

#[test]
fn the_documentation_names_every_command() {
    renew("docs/reference/commands.md", &documentation::text());
}

#[test]
fn the_client_library_knows_every_command() {
    renew("crates/catalogue/src/commands.rs", &routes::text());
}

/// Writes a file of the repository if it says something else, and fails then.
fn renew(path: &str, text: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("a repository");
    if fs::read_to_string(root.join(path)).is_ok_and(|found| found == text) {
        return;
    }
    fs::write(root.join(path), text).expect("the file can be written");
    panic!(
        "{path} was out of date and has been written anew: run the test again, and commit the file"
    );
}
