//! Checks lengths, comments and white space.

use super::source::{Source, body, closing, words};
use super::{File, Finding};

/// The largest number of lines of a source file, without its tests.
const FILE_LINES_MAX: usize = 600;
/// The largest number of lines of a function, from `fn` to its closing brace.
const FUNCTION_LINES_MAX: usize = 100;
/// Notes about unfinished work, which must not be committed.
const MARKERS: [&str; 3] = ["TODO", "FIXME", "XXX"];
/// Openings of comments that cannot be understood without another comment.
const LEANING_OPENINGS: [&str; 2] = ["The same", "As above"];
/// Macros for development only.
const DESK_MACROS: [&str; 3] = ["todo!", "dbg!", "unimplemented!"];

/// Checks any text file: no trailing blanks, and a newline at the end.
pub(crate) fn check_any(file: &File, findings: &mut Vec<Finding>) {
    let mut report = |line: usize, message: &str| {
        findings.push(Finding { path: file.path.clone(), line, message: message.to_owned() });
    };
    for (index, line) in file.text.split('\n').enumerate() {
        if line.ends_with([' ', '\t', '\r']) {
            report(index + 1, "trailing whitespace; remove it");
        }
    }
    if !file.text.is_empty() && !file.text.ends_with('\n') {
        report(file.text.lines().count(), "no newline at the end of the file; add one");
    }
}

/// Checks a file of config/: every key has a comment above it that explains it.
pub(crate) fn check_config(file: &File, findings: &mut Vec<Finding>) {
    let mut explained = false;
    for (index, line) in file.text.lines().enumerate() {
        let is_key =
            line.split_once('=').is_some_and(|(key, _)| !key.trim_start().starts_with('#'));
        if is_key && !explained {
            let message =
                "a key without a comment; say in the line above why one would change it".to_owned();
            findings.push(Finding { path: file.path.clone(), line: index + 1, message });
        }
        explained = line.trim_start().starts_with('#');
    }
}

/// Checks a Rust file.
pub(crate) fn check_source(source: &Source<'_>, findings: &mut Vec<Finding>) {
    if !source.file.text.starts_with("//!") {
        let message = "the file does not say what it is; open it with a `//!` comment";
        findings.push(source.finding(0, message.to_owned()));
    }
    for marker in MARKERS {
        for at in words(&source.comments, marker) {
            let message =
                format!("{marker} in a comment; do it, or file an issue and say so in the note");
            findings.push(source.finding(at, message));
        }
    }
    check_openings(source, findings);
    for desk in DESK_MACROS {
        for (at, _) in source.code.match_indices(desk) {
            findings.push(source.finding(at, format!("`{desk}` in the code; finish it")));
        }
    }
    check_unsafe(source, findings);
    if !source.is_test() {
        check_budgets(source, findings);
    }
}

/// Checks that no comment begins with words that refer to another comment.
fn check_openings(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let mut offset = 0;
    let mut is_continued = false;
    for line in source.comments.split_inclusive('\n') {
        let comment =
            line.trim().strip_prefix("//").map(|it| it.trim_start_matches(['/', '!']).trim());
        let opening =
            LEANING_OPENINGS.into_iter().find(|it| comment.is_some_and(|it2| it2.starts_with(it)));
        if let (Some(opening), false) = (opening, is_continued) {
            let message = format!(
                "a comment that begins with \"{opening}\" depends on another one; repeat the noun"
            );
            findings.push(source.finding(offset, message));
        }
        is_continued = comment.is_some_and(|it| !it.is_empty());
        offset += line.len();
    }
}

fn check_budgets(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let lines = source.file.text.lines().count().saturating_sub(source.test_lines);
    if lines > FILE_LINES_MAX {
        let message = format!(
            "{lines} lines without tests, {FILE_LINES_MAX} are the budget; split it by concept"
        );
        findings.push(source.finding(0, message));
    }
    for at in words(&source.code, "fn") {
        let Some(open) = body(&source.code, at) else { continue };
        let is_pointer = source.code[at + 2..].trim_start().starts_with('(');
        let lines = source.code[at..closing(&source.code, open)].lines().count();
        if !is_pointer && lines > FUNCTION_LINES_MAX {
            let message = format!(
                "a function of {lines} lines, {FUNCTION_LINES_MAX} are the budget; give a part of it a name"
            );
            findings.push(source.finding(at, message));
        }
    }
}

/// Checks that `unsafe` occurs in crates/store only, and each use of it below a proof.
fn check_unsafe(source: &Source<'_>, findings: &mut Vec<Finding>) {
    for at in words(&source.code, "unsafe") {
        if !source.file.path.starts_with("crates/store/") {
            let message = "`unsafe` outside crates/store; use the safe interface of a crate there";
            findings.push(source.finding(at, message.to_owned()));
        } else if !is_declaration(&source.code[at..]) && !has_proof(&source.file.text, at) {
            let message = "`unsafe` without its proof; write a `// SAFETY:` comment right above";
            findings.push(source.finding(at, message.to_owned()));
        }
    }
}

/// Whether this is `unsafe fn` or `unsafe trait`, whose documentation clippy checks.
fn is_declaration(code: &str) -> bool {
    matches!(code.split_whitespace().nth(1), Some("fn" | "trait" | "extern"))
}

/// Whether the comment above the statement at `at` has the proof.
fn has_proof(text: &str, at: usize) -> bool {
    let line_start = text[..at].rfind('\n').map_or(0, |newline| newline + 1);
    let mut above = text[..line_start].lines().rev().map(str::trim_start).skip_while(|line| {
        // The statement may have begun some lines before.
        !line.starts_with("//") && !line.is_empty() && !line.ends_with([';', '{', '}'])
    });
    let same_line = text[line_start..at].contains("SAFETY:");
    same_line
        || above
            .by_ref()
            .take_while(|line| line.starts_with("//"))
            .any(|line| line.contains("SAFETY:"))
}
