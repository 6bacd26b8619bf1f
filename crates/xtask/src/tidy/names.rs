//! Checks that names and numbers have one meaning: public types of a crate, and the rules cited in comments.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{Source, is_word, words};
use super::{File, Finding};

/// The document that lists all rules, as rows `| R1 | ... |` of tables.
const RULES: &str = "docs/internals/protocol.md";
/// The first letters of rule numbers.
const RULE_LETTERS: [char; 3] = ['R', 'I', 'S'];
/// The keywords that declare a type.
const TYPE_KEYWORDS: [&str; 5] = ["struct", "enum", "trait", "type", "union"];
/// Files that replace another one in the simulator's build, and therefore declare the same types.
const REPLACEMENT: &str = "/sim.rs";

/// Public types by crate and name, with the file that declares each.
#[derive(Default)]
pub(crate) struct PublicTypes(BTreeMap<(String, String), String>);

impl PublicTypes {
    /// Adds the public types of a file, and reports those that another file of its crate declares too.
    pub(crate) fn add(&mut self, source: &Source<'_>, findings: &mut Vec<Finding>) {
        let path = &source.file.path;
        if source.is_test() || path.ends_with(REPLACEMENT) {
            return;
        }
        let Some(name_of_crate) = path.strip_prefix("crates/").and_then(|it| it.split('/').next())
        else {
            return;
        };
        for at in words(&source.code, "pub") {
            let mut following = source.code[at + 3..].split_whitespace();
            if !following.next().is_some_and(|word| TYPE_KEYWORDS.contains(&word)) {
                continue;
            }
            let name = following.next().unwrap_or_default();
            let name: String =
                name.chars().take_while(|&c| c.is_alphanumeric() || c == '_').collect();
            let key = (name_of_crate.to_owned(), name);
            if let Some(other) = self.0.get(&key) {
                let message =
                    format!("{other} has a public type {} too; rename one of them", key.1);
                findings.push(source.finding(at, message));
            } else {
                self.0.insert(key, path.clone());
            }
        }
    }
}

/// Returns the numbers of all rules that the project's documentation lists.
pub(crate) fn rules(files: &[File]) -> BTreeSet<String> {
    let document = files.iter().find(|file| file.path == RULES);
    let lines = document.into_iter().flat_map(|file| file.text.lines());
    lines.filter_map(|line| Some(line.strip_prefix("| ")?.split_once(" |")?.0.to_owned())).collect()
}

/// Checks that every rule cited in a comment is listed.
pub(crate) fn check_rules(
    source: &Source<'_>,
    rules: &BTreeSet<String>,
    findings: &mut Vec<Finding>,
) {
    for (at, _) in source.comments.match_indices(RULE_LETTERS) {
        let rest = &source.comments[at..];
        let is_start = !source.comments[..at].ends_with(|c: char| c.is_ascii() && is_word(c as u8));
        let number: String =
            rest.chars().take_while(|&c| c.is_ascii() && is_word(c as u8)).collect();
        let digits = &number[1..];
        let is_rule =
            (1..=2).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_digit());
        if is_start && is_rule && !rules.contains(&number) {
            let message =
                format!("{number} is not in the list of rules in {RULES}; say it in words");
            findings.push(source.finding(at, message));
        }
    }
}
