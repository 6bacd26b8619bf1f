//! `cargo xtask tidy`: the rules of this project that neither rustc nor clippy checks.
//!
//! Every rule is a function from files to findings, so that each is tested with files that break it.

mod command_names;
mod imports;
mod layers;
mod modules;
mod names;
mod paths;
mod source;
mod structure;
mod style;
#[cfg(test)]
mod tests;
mod text;

use std::path::Path;
use std::process::ExitCode;
use std::{fmt, fs, io};

use source::Source;

/// Folders with files of the project; others (target, .git) are ignored.
const FOLDERS: [&str; 7] = [".cargo", ".ci", ".github", "config", "crates", "docs", "scripts"];

/// One file of the repository: its path from the root, with `/`, and its text.
pub(crate) struct File {
    path: String,
    text: String,
}

/// One broken rule: where, what, and what to do.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    path: String,
    line: usize,
    message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.message)
    }
}

/// Checks the repository at `root` and prints one line per finding.
pub(crate) fn run(root: &Path) -> ExitCode {
    let files = match load(root) {
        Ok(files) => files,
        Err(error) => {
            eprintln!("tidy: cannot read {}: {error}", root.display());
            return ExitCode::FAILURE;
        }
    };
    let findings = check(&files);
    for finding in &findings {
        println!("{finding}");
    }
    match findings.len() {
        0 => {
            println!("tidy: {} files, no findings", files.len());
            ExitCode::SUCCESS
        }
        count => {
            println!("tidy: {} files, {count} findings", files.len());
            ExitCode::FAILURE
        }
    }
}

/// Returns all findings, in the order of paths and lines.
fn check(files: &[File]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let rules = names::rules(files);
    let mut public_types = names::PublicTypes::default();
    for file in files {
        text::check_any(file, &mut findings);
        if file.path.starts_with("config/") && file.path.ends_with(".toml") {
            text::check_config(file, &mut findings);
        }
        if file.path.starts_with("crates/") && file.path.ends_with("/Cargo.toml") {
            imports::check_manifest(file, &mut findings);
        }
        if file.path.ends_with(".rs") {
            let source = Source::new(file);
            text::check_source(&source, &mut findings);
            style::check_source(&source, &mut findings);
            imports::check_source(&source, &mut findings);
            names::check_rules(&source, &rules, &mut findings);
            command_names::check_source(&source, &mut findings);
            public_types.add(&source, &mut findings);
        }
    }
    layers::check(files, &mut findings);
    structure::check(files, &mut findings);
    findings.sort();
    findings.dedup();
    findings
}

/// Reads all text files of the project.
fn load(root: &Path) -> io::Result<Vec<File>> {
    let mut files = Vec::new();
    let mut pending = Vec::new();
    for entry in fs::read_dir(root)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Only the listed folders, and all files beside them except the generated one.
        if path.is_dir() == FOLDERS.contains(&&*name) && name != "Cargo.lock" {
            pending.push(path);
        }
    }
    while let Some(path) = pending.pop() {
        // Files of other projects stay as they were published.
        if path.ends_with("vendor") {
            continue;
        }
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        } else if let Ok(text) = String::from_utf8(fs::read(&path)?) {
            let relative = path.strip_prefix(root).unwrap_or(&path);
            files.push(File { path: relative.to_string_lossy().replace('\\', "/"), text });
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}
