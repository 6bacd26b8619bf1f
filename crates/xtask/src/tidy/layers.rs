//! Checks that the top-level modules of a crate import in one direction only. Tests are exempt.

use std::collections::BTreeMap;

use super::paths::{NamedPath, paths};
use super::source::{Source, body, closing, words};
use super::{File, Finding};

/// The top-level modules of one crate.
struct CrateLayers {
    name: &'static str,
    /// From top to bottom. A module imports only from itself and from lower layers; `lib.rs` is above all.
    layers: &'static [&'static [&'static str]],
}

const LAYERS: &[CrateLayers] = &[
    CrateLayers {
        name: "store",
        layers: &[
            &["keyspace"],
            &["slot"],
            &["log"],
            &["table"],
            &["entry"],
            &["value"],
            &["primitives"],
        ],
    },
    CrateLayers {
        name: "datanode",
        layers: &[
            &["server"],
            &["sentinel"],
            &["session"],
            &["info"],
            &["tasks"],
            &["peer"],
            &["exec"],
            &["reconfiguration"],
            &["sim_hooks"],
            &["node"],
            &["memory"],
            &["blocked_clients"],
            &["gated"],
            &["pubsub"],
            &["durability"],
            &["state"],
            &["config"],
            &["util"],
        ],
    },
    CrateLayers { name: "commands", layers: &[&["dispatch"], &["families"], &["api"], &["util"]] },
];

/// Checks every crate that has layers.
pub(crate) fn check(files: &[File], findings: &mut Vec<Finding>) {
    for layers in LAYERS {
        layers.check(files, findings);
    }
}

impl CrateLayers {
    fn check(&self, files: &[File], findings: &mut Vec<Finding>) {
        let folder = format!("crates/{}/src/", self.name);
        let Some(root) = files.iter().find(|file| file.path == format!("{folder}lib.rs")) else {
            return;
        };
        let root = Source::new(root);
        for at in words(&root.code, "mod") {
            let module = first_word(&root.code[at + "mod".len()..]);
            if self.depth(module).is_none() {
                let message = format!(
                    "module {module} is in no layer; move it into one, or add it in crates/xtask/src/tidy/layers.rs"
                );
                findings.push(root.finding(at, message));
            }
        }
        let reexports = reexports(&root.code);
        for file in files {
            let Some(path) =
                file.path.strip_prefix(&folder).and_then(|path| path.strip_suffix(".rs"))
            else {
                continue;
            };
            let module: Vec<&str> = path.trim_end_matches("/mod").split('/').collect();
            let source = Source::new(file);
            let own = module[0];
            let Some(depth) = self.depth(own).filter(|_| !source.is_test()) else { continue };
            for named in paths(&source.code) {
                let Some(name) = name_in_root(&source.code, &named, module.len()) else { continue };
                let target = match reexports.get(name) {
                    _ if self.depth(name).is_some() => name,
                    Some(origin) if self.depth(origin).is_some() => origin,
                    // An item of another crate.
                    Some(_) => continue,
                    None => "lib.rs",
                };
                if target != own && self.depth(target).is_none_or(|other| other <= depth) {
                    let message = format!(
                        "{own} may not import {} from {target}, which is not in a lower layer; move it down, or pass it as an argument",
                        named.path
                    );
                    findings.push(source.finding(named.at, message));
                }
            }
        }
    }

    /// Returns the number of layers above a top-level module; `None` if it is in no layer.
    fn depth(&self, module: &str) -> Option<usize> {
        self.layers.iter().position(|layer| layer.contains(&module))
    }
}

/// Returns the names that the `use` items of a crate root introduce, each with the module or crate that it comes from.
fn reexports(code: &str) -> BTreeMap<String, String> {
    let mut origins = BTreeMap::new();
    for at in words(code, "use") {
        let item = code[at..].split(';').next().unwrap_or_default();
        for named in paths(item) {
            let mut segments = named.path.split("::").filter(|it| !["crate", "self"].contains(it));
            let Some(origin) = segments.next() else { continue };
            let alias = item[named.end..].trim_start().strip_prefix("as ").map(first_word);
            if let Some(name) = alias.or(segments.last()) {
                origins.entry(name.to_owned()).or_insert_with(|| origin.to_owned());
            }
        }
    }
    origins
}

/// Returns the name that a path looks up in the crate root, if it goes through the root; `*` for all names. The path's file is
/// `file_depth` modules below the root.
fn name_in_root<'p>(code: &str, named: &'p NamedPath, file_depth: usize) -> Option<&'p str> {
    let mut segments = named.path.trim_start_matches("self::").split("::");
    let supers = segments.clone().take_while(|segment| *segment == "super").count();
    let encloses = |at: &usize| {
        body(code, *at).is_some_and(|open| (open..closing(code, open)).contains(&named.at))
    };
    let reaches_root = match segments.nth(supers.saturating_sub(1))? {
        "crate" => true,
        "super" => supers == file_depth + words(code, "mod").filter(encloses).count(),
        _ => false,
    };
    let glob = code[named.end..].starts_with("::*").then_some("*");
    segments.next().or(glob).filter(|_| reaches_root)
}

fn first_word(code: &str) -> &str {
    code.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "mod top; mod left; mod right; mod base; #[cfg(test)] mod fixtures;
        pub use top::{a::High, b as renamed}; pub use self::base::Low; pub use other::Foreign; type Alias = top::A;";

    /// Returns the number of findings in a crate with this root and one more file.
    fn count(root: &str, path: &str, text: &str) -> usize {
        let file = |path: &str, text: &str| File {
            path: format!("crates/x/src/{path}"),
            text: text.to_owned(),
        };
        let mut findings = Vec::new();
        let layers = CrateLayers { name: "x", layers: &[&["top"], &["left", "right"], &["base"]] };
        layers.check(&[file("lib.rs", root), file(path, text)], &mut findings);
        findings.len()
    }

    #[test]
    fn an_import_from_a_higher_or_the_same_layer_is_refused() {
        for (path, text) in [
            ("left.rs", "use crate::top::A;"),
            ("left.rs", "use crate::{base::A, right::B};"),
            ("left.rs", "fn f() { super::top::f() }"),
            ("left/mod.rs", "use super::top;"),
            ("left/a.rs", "use super::{b, super::top::A};"),
            ("left.rs", "mod inline { use super::super::top; }"),
            ("left.rs", "use crate::High;"),
            ("left.rs", "use super::renamed;"),
            ("left.rs", "use crate::Alias;"),
            ("left.rs", "use crate::*;"),
        ] {
            assert_eq!(count(ROOT, path, text), 1, "{path}: {text}");
        }
    }

    #[test]
    fn imports_from_below_from_the_own_module_and_in_tests_are_accepted() {
        for (path, text) in [
            ("left.rs", "pub(super) use crate::{base::A, left::B, Low, Foreign};"),
            ("left/a.rs", "use super::top; use super::*;"),
            ("left.rs", "mod inline { use super::top; }"),
            ("left.rs", "/// [`crate::top`]\n#[cfg(test)] mod tests { use crate::top; }"),
            ("left/tests.rs", "use crate::top;"),
            ("fixtures.rs", "use crate::top;"),
        ] {
            assert_eq!(count(ROOT, path, text), 0, "{path}: {text}");
        }
    }

    #[test]
    fn a_module_in_no_layer_is_refused() {
        assert_eq!(count("mod top; pub mod stray;", "stray.rs", ""), 1);
    }
}
