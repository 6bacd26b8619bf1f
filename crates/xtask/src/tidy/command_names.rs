//! Checks that commands are recognised by their rows in the command table, and not by comparing their names.

use super::Finding;
use super::source::{Source, is_word, words};

/// The folders to which the rule applies.
const CHECKED: [&str; 2] = ["crates/commands/src/", "crates/datanode/src/"];
/// The folders in which the first argument of a request is the name of a command. Elsewhere it may be the kind of a frame.
const CLIENT_REQUESTS: [&str; 4] = [
    "crates/commands/src/",
    "crates/datanode/src/exec/",
    "crates/datanode/src/session/",
    "crates/datanode/src/state/",
];
/// The files of `crates/commands/src` that may compare names, because they look up a command by its name.
const EXEMPT: [&str; 2] = ["dispatch/table.rs", "families/transactions.rs"];
/// The code with which a comparison may end before its operand.
const BEFORE: [&str; 7] =
    ["==", "!=", "match", "matches!", ".contains", ".starts_with", ".eq_ignore_ascii_case"];
/// The code with which a comparison may go on after its operand.
const AFTER: [&str; 6] = ["==", "!=", ".contains(", ".starts_with(", ".ends_with(", ".eq"];

/// Checks a Rust file.
pub(crate) fn check_source(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let path = &source.file.path;
    let is_in = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
    let is_exempt = path.strip_prefix(CHECKED[0]).is_some_and(|it| EXEMPT.contains(&it));
    if !is_in(&CHECKED) || is_exempt || source.is_test() {
        return;
    }
    let code = &source.code;
    // Each operand is the offset of its last dot (or of its start, if it has none), and the offset of its end.
    let mut operands = Vec::new();
    for at in words(code, "name") {
        let end = at + "name".len();
        if let Some(before) = code[..at].strip_suffix('.')
            && !code[end..].starts_with('(')
            && ends_with_row(before, code)
        {
            operands.push((before.len(), end));
        }
    }
    if is_in(&CLIENT_REQUESTS) {
        for call in ["args.name()", "args.at(0)"] {
            let found = code.match_indices(call);
            operands.extend(found.map(|(at, _)| (at + "args".len(), at + call.len())));
        }
        let call = "command_name(args)";
        operands.extend(code.match_indices(call).map(|(at, _)| (at, at + call.len())));
    }
    for (dot, end) in operands {
        if is_compared(&code[..dot], &code[end..]) {
            let message = "a command is recognised by its name; give its row a flag, an extra or a `NodeCommand`, and test that";
            findings.push(source.finding(dot, message.to_owned()));
        }
    }
}

/// Returns whether `before` ends with what probably is a row: `spec`, a constant, or `self` in a file with methods of `Spec`.
fn ends_with_row(before: &str, code: &str) -> bool {
    let word = before.trim_end().rsplit(|c: char| !is_word(c as u8)).next().unwrap_or_default();
    let is_constant = !word.is_empty() && !word.contains(char::is_lowercase);
    word.ends_with("spec") || is_constant || word == "self" && code.contains("impl Spec {")
}

/// Returns whether the operand between two pieces of code is compared. `before` still ends with the operand's receiver.
fn is_compared(before: &str, after: &str) -> bool {
    let before = before
        .trim_end()
        .trim_end_matches(|c: char| is_word(c as u8) || ".:".contains(c))
        .trim_end_matches(|c: char| c.is_whitespace() || "(&*".contains(c));
    let after = after.trim_start_matches(".as_bytes()").trim_start();
    BEFORE.iter().any(|it| before.ends_with(it)) || AFTER.iter().any(|it| after.starts_with(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::File;

    const SESSION: &str = "datanode/src/session/a.rs";

    fn count(path: &str, text: &str) -> usize {
        let file = File { path: format!("crates/{path}"), text: text.to_owned() };
        let mut findings = Vec::new();
        check_source(&Source::new(&file), &mut findings);
        findings.len()
    }

    #[test]
    fn a_comparison_of_a_commands_name_is_refused() {
        for text in [
            r#"spec.name == "get""#,
            r#"wanted != head.spec.name"#,
            r#"matches!(spec.name, "get" | "set")"#,
            r#"match (spec.name, count) {}"#,
            r#"ALLOWED.contains(&spec.name)"#,
            r#"spec.name.starts_with("client|")"#,
            r#"word == get::SPEC.name.as_bytes()"#,
            r#"impl Spec { fn f(&self) -> bool { self.name == "get" } }"#,
            r#"args.at(0).eq_ignore_ascii_case(b"get")"#,
            r#"match request.args.name() {}"#,
            r#"command_name(args).eq_ignore_ascii_case(b"evalsha")"#,
        ] {
            for path in [SESSION, "datanode/src/state/a.rs", "commands/src/api/key_spec.rs"] {
                assert_eq!(count(path, text), 1, "{path}: {text}");
            }
        }
    }

    #[test]
    fn other_uses_of_names_are_accepted() {
        for (path, text) in [
            (SESSION, "session.command = spec.name; show(spec.name.as_bytes())"),
            (SESSION, r#"setting.name() == "a" && client.name == other && self.name == other"#),
            ("datanode/src/peer/a.rs", r#"args.name() == b"PEER""#),
            ("commands/src/dispatch/table.rs", r#"spec.name == "get""#),
            ("datanode/src/session/tests.rs", r#"spec.name == "get""#),
        ] {
            assert_eq!(count(path, text), 0, "{path}: {text}");
        }
    }
}
