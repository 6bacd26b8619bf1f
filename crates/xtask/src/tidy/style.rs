//! Checks two rules of style: errors have types, and a `let` binds one value.

use super::Finding;
use super::source::{Source, closing, words};

/// Crates that are programs. They only print their errors, so a `String` is enough.
const PROGRAM_CRATES: [&str; 3] = ["cli", "sim", "xtask"];
/// The beginning of the paths of the model check, which is compiled only for tests.
const MODEL_CHECK: &str = "crates/cluster/src/model";

/// Checks a Rust file.
pub(crate) fn check_source(source: &Source<'_>, findings: &mut Vec<Finding>) {
    if needs_typed_errors(source) {
        for at in string_errors(&source.code) {
            let message = "a string as the error type; define an error type with thiserror";
            findings.push(source.finding(at, message.to_owned()));
        }
    }
    let code = &source.code_with_tests;
    for at in words(code, "let").filter(|at| is_tuple_binding(&code[at + "let".len()..])) {
        let message = "one `let` binds several values; write a statement for each variable";
        findings.push(source.finding(at, message.to_owned()));
    }
}

/// Returns whether a file is product code of a library crate.
fn needs_typed_errors(source: &Source<'_>) -> bool {
    let path = &source.file.path;
    !source.is_test()
        && !path.starts_with(MODEL_CHECK)
        && !PROGRAM_CRATES.iter().any(|name| path.starts_with(&format!("crates/{name}/")))
}

/// Returns the offsets of `Result<_, String>` and `Result<_, &str>`, also when they are written with `Ok::` or `Err::`.
fn string_errors(code: &str) -> impl Iterator<Item = usize> {
    ["Result", "Ok", "Err"].into_iter().flat_map(move |name| {
        words(code, name).filter(move |at| {
            let rest = code[at + name.len()..].trim_start_matches("::");
            matches!(type_arguments(rest)[..], [_, error, ..] if is_string(error))
        })
    })
}

/// Returns whether a type is `String`, or `&str` with or without a lifetime.
fn is_string(name: &str) -> bool {
    matches!(name, "String" | "&str") || name.starts_with("&'") && name.ends_with(" str")
}

/// Returns the arguments between the angle brackets with which `code` begins. Returns none if it begins otherwise.
fn type_arguments(code: &str) -> Vec<&str> {
    let Some(list) = code.strip_prefix('<') else { return Vec::new() };
    let mut arguments = Vec::new();
    let mut start = 0;
    let mut depth = 0_usize;
    for (at, byte) in list.bytes().enumerate() {
        match byte {
            b'>' if list[..at].ends_with('-') => {}
            b',' | b'>' if depth == 0 => {
                arguments.push(list[start..at].trim());
                start = at + 1;
                if byte == b'>' {
                    break;
                }
            }
            b'<' | b'(' | b'[' => depth += 1,
            b'>' | b')' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    arguments
}

/// Returns whether the code after a `let` is `(a, b) = (x, y);`, with or without a type.
///
/// A `let` with `else`, and an `if let`, match several values at once. They do not end with `);`, and so are allowed.
fn is_tuple_binding(code: &str) -> bool {
    let value = after_parentheses(code)
        .and_then(|rest| rest.strip_prefix(':').map_or(Some(rest), after_parentheses))
        .and_then(|rest| rest.strip_prefix('='));
    value.and_then(after_parentheses).is_some_and(|rest| rest.starts_with(';'))
}

/// Returns the code after the parentheses with which `code` begins. White space around them is skipped.
fn after_parentheses(code: &str) -> Option<&str> {
    let code = code.trim_start();
    code.starts_with('(').then(|| code[closing(code, 0)..].trim_start())
}

#[cfg(test)]
mod tests {
    use super::super::{File, check};

    const LIBRARY: &str = "crates/net/src/a.rs";

    /// Returns the lines of the findings in a file whose second line is `code`.
    fn lines(path: &str, code: &str) -> Vec<usize> {
        let file = File { path: path.to_owned(), text: format!("//! A.\n{code}\n") };
        check(&[file]).iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_string_error_in_a_library_is_refused() {
        for code in [
            "fn a() -> Result<(), String> {}",
            "fn a() -> Option<Result<(Vec<u8>, [u8; 2]), String>> {}",
            "type A = Result<\n    Box<dyn Fn(u8, u8) -> u8>,\n    String,\n>;",
            "fn a() { Ok::<_, String>(1) }",
            "fn a(b: &str) -> Result<(), &str> {}",
            "fn a() -> mlua::Result<Result<(), &'static str>> {}",
        ] {
            assert_eq!(lines(LIBRARY, code), [2], "{code}");
        }
    }

    #[test]
    fn a_string_that_is_no_error_is_accepted() {
        for code in [
            "fn a() -> Result<String, Error> {}",
            "fn a() -> Result<&'static str, &'static Error> {}",
            "fn a() -> io::Result<BTreeMap<String, String>> {}",
            "fn a(b: Map<Result<u8, Error>, String>) {}",
            "/// Not `Result<(), String>`.",
        ] {
            assert_eq!(lines(LIBRARY, code), [], "{code}");
        }
    }

    #[test]
    fn programs_and_tests_may_have_string_errors() {
        let code = "fn a() -> Result<(), String> {}";
        for path in ["crates/cli/src/a.rs", "crates/net/src/a/tests.rs", "crates/net/examples/a.rs"]
        {
            assert_eq!(lines(path, code), [], "{path}");
        }
        assert_eq!(lines(LIBRARY, &format!("#[cfg(test)]\n{code}")), []);
        assert_eq!(lines("crates/client/src/a.rs", code), [2]);
    }

    #[test]
    fn a_let_of_several_values_is_refused_in_tests_too() {
        for code in [
            "fn a() { let (a, b) = (1, 2); }",
            "fn a() { let (mut a, _): (u8, Vec<u8>) =\n    (b(1, 2), \")\"); }",
            "#[cfg(test)] fn a() { let (a, b, c) = (1, 2, 3); }",
        ] {
            for path in [LIBRARY, "crates/cli/tests/a.rs"] {
                assert_eq!(lines(path, code), [2], "{path}: {code}");
            }
        }
    }

    #[test]
    fn a_let_that_takes_a_tuple_apart_or_matches_is_accepted() {
        for code in [
            "fn a() { let (a, b) = pair(); }",
            "fn a() { let (a, b) = (c < d).then(pair)?; }",
            "fn a() { let pair = (1, 2); }",
            "fn a() { let (Some(a), 1) = (b, c) else { return }; }",
            "fn a() { if let (Some(a), 1) = (b, c) {} }",
        ] {
            assert_eq!(lines(LIBRARY, code), [], "{code}");
        }
    }
}
