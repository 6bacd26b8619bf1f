//! Reads the manifest of an append-only directory, which Redis has written since version 7.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.1.incr.aof seq 1 type h
//! file appendonly.aof.2.incr.aof seq 2 type i
//! ```
//!
//! The data is the base file (`b`), followed by the incremental files (`i`). A rewrite has replaced the files of type `h`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use annulet_commands::split_line;
use annulet_net::text_file::{self, TextKind};

/// Returns whether a path has the name of a manifest.
pub(super) fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "manifest")
}

/// Returns the manifests in a directory, without those that Redis was still writing.
pub(super) fn find(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let names = annulet_net::fs::list(directory)?;
    let is_temporary =
        |name: &str| name.strip_prefix("temp-").is_some_and(|it| directory.join(it).exists());
    let paths = names.iter().filter(|name| !is_temporary(name)).map(|name| directory.join(name));
    let mut found = Vec::from_iter(paths.filter(|path| is_manifest(path)));
    found.sort();
    Ok(found)
}

/// Returns the files that a manifest lists, in the order in which they are loaded: at least one.
pub(super) fn read(path: &Path) -> Result<Vec<PathBuf>, String> {
    let text = text_file::read(path, TextKind::Settings).map_err(|error| error.to_string())?;
    Ok(parse(&text)?.iter().map(|name| path.with_file_name(OsStr::from_bytes(name))).collect())
}

fn parse(text: &str) -> Result<Vec<Vec<u8>>, String> {
    if !text.ends_with('\n') {
        return Err("it ends within a line, so it may lack files; copy it again, or add the line end if it lists all files".to_owned());
    }
    let mut base = None;
    let mut increments = Vec::new();
    let mut last_seq = 0;
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let words = split_line(line.as_bytes()).unwrap_or_default();
        let field = |name: &str| {
            let pair = words
                .as_chunks::<2>()
                .0
                .iter()
                .find(|it| it[0].eq_ignore_ascii_case(name.as_bytes()));
            pair.map(|it| &it[1][..])
        };
        let name = field("file").filter(|name| !name.contains(&b'/')).map(<[u8]>::to_vec);
        let seq = field("seq").and_then(|it| str::from_utf8(it).ok()?.parse::<u64>().ok());
        match (name, seq, field("type")) {
            (Some(_), Some(_), Some(b"h")) => {}
            (Some(name), Some(_), Some(b"b")) if base.is_none() => base = Some(name),
            (Some(name), Some(seq), Some(b"i")) if seq > last_seq => {
                increments.push(name);
                last_seq = seq;
            }
            _ => return Err(format!("line {number} is damaged, repeated or out of order")),
        }
    }
    let files = Vec::from_iter(base.into_iter().chain(increments));
    if files.is_empty() { Err("it lists no file".to_owned()) } else { Ok(files) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_replaced_files_are_left_out() {
        let text = "# note\nfile i1 seq 1 type h\nfile \"i 2\" seq 2 type i startoffset 0\nseq 7 type b file b\nfile i3 seq 3 type i\n";
        assert_eq!(parse(text).unwrap(), [&b"b"[..], b"i 2", b"i3"]);
    }

    #[test]
    fn a_manifest_that_redis_refuses_is_refused() {
        for text in [
            "\n",
            "file a seq 1 type b",
            "file a seq 1\n",
            "file ../a seq 1 type b\n",
            "file a seq 1 type b\nfile b seq 2 type b\n",
            "file a seq 2 type i\nfile b seq 1 type i\n",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
