//! Finds out which module of a crate imports from which other module. Tests are left out.
//!
//! An import leads to the module that defines the item, even if the path goes through re-exports.

use std::collections::BTreeMap;

use super::paths::{NamedPath, paths};
use super::source::{Source, words};
use super::{File, Finding};

/// The longest chain of re-exports that is followed. It also ends the search at an import such as `use name::name`.
const REEXPORTS_MAX: usize = 8;
/// The keywords that can stand before the name of an item in its definition.
const ITEM_KEYWORDS: [&str; 7] = ["const", "enum", "fn", "static", "struct", "trait", "type"];

/// The modules of one crate that have a file of their own. Each is known by its path, such as `session::batch`. The root's is empty.
pub(crate) struct ModuleTree<'a> {
    modules: BTreeMap<String, Module<'a>>,
}

struct Module<'a> {
    source: Source<'a>,
    /// The names that the module's `use` items introduce, each with the path that it stands for.
    imported: BTreeMap<String, String>,
    /// The paths from which the module imports all names.
    globs: Vec<String>,
}

/// One place at which a module names another module, or an item of another module.
pub(crate) struct Import<'t> {
    pub(crate) from: &'t str,
    pub(crate) to: &'t str,
    /// The offset of the path in the file of `from`.
    pub(crate) at: usize,
}

impl<'a> ModuleTree<'a> {
    /// Reads the modules of the crate in `crates/<name>`.
    pub(crate) fn new(name: &str, files: impl IntoIterator<Item = &'a File>) -> Self {
        let folder = format!("crates/{name}/src/");
        let mut modules = BTreeMap::new();
        for file in files {
            let path = file.path.strip_prefix(&folder).and_then(|path| path.strip_suffix(".rs"));
            let Some(path) = path else { continue };
            let source = Source::new(file);
            if !source.is_test() {
                let path = if path == "lib" { "" } else { path.trim_end_matches("/mod") };
                modules.insert(path.replace('/', "::"), Module::new(source));
            }
        }
        Self { modules }
    }

    /// Returns the paths of all modules, in alphabetical order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.modules.keys().map(String::as_str)
    }

    /// Creates a finding at byte `at` of a module's file.
    pub(crate) fn finding(&self, module: &str, at: usize, message: String) -> Finding {
        self.modules[module].source.finding(at, message)
    }

    /// Returns all imports between two different modules.
    pub(crate) fn imports(&self) -> Vec<Import<'_>> {
        let mut imports = Vec::new();
        for (from, module) in &self.modules {
            let code = &module.source.code;
            for named in paths(code) {
                // A single word is a local name, and `pub(in path)` imports nothing.
                let is_import = named.path.contains("::")
                    && !code[..named.at].ends_with("(in ")
                    && !is_part_of_alias(code, &named);
                if is_import
                    && let Some(to) = self.resolve(from, &named.path, REEXPORTS_MAX)
                    && to != from
                {
                    imports.push(Import { from, to, at: named.at });
                }
            }
        }
        imports
    }

    /// Returns the module that defines what `path` names inside `module`. Returns `None` for an item of another crate.
    fn resolve<'t>(&'t self, module: &'t str, path: &str, steps_left: usize) -> Option<&'t str> {
        let steps_left = steps_left.checked_sub(1)?;
        let mut current = module;
        let segments: Vec<&str> = path.split("::").collect();
        for (index, &segment) in segments.iter().enumerate() {
            current = match segment {
                "crate" => "",
                "self" => current,
                "super" => parent(current),
                _ if let Some(child) = self.child(current, segment) => child,
                _ => {
                    let here = self.modules.get(current)?;
                    if let Some(origin) = here.imported.get(segment) {
                        let path = [&[origin.as_str()], &segments[index + 1..]].concat().join("::");
                        return self.resolve(current, &path, steps_left);
                    }
                    let globbed = here
                        .globs
                        .iter()
                        .filter_map(|glob| self.resolve(current, glob, steps_left))
                        .find(|it| self.modules.get(*it).is_some_and(|it| it.defines(segment)));
                    return globbed.or((index > 0).then_some(current));
                }
            };
        }
        Some(current)
    }

    fn child(&self, module: &str, name: &str) -> Option<&str> {
        let path = if module.is_empty() { name.to_owned() } else { format!("{module}::{name}") };
        self.modules.get_key_value(&path).map(|(path, _)| path.as_str())
    }
}

impl<'a> Module<'a> {
    fn new(source: Source<'a>) -> Self {
        let mut imported = BTreeMap::new();
        let mut globs = Vec::new();
        for at in words(&source.code, "use") {
            let item = source.code[at + "use".len()..].split(';').next().unwrap_or_default();
            for named in paths(item).into_iter().filter(|named| !is_part_of_alias(item, named)) {
                let path = named.path.trim_end_matches("::self");
                let rest = &item[named.end..];
                if rest.starts_with("::*") {
                    globs.push(path.to_owned());
                    continue;
                }
                let alias =
                    rest.strip_prefix(" as ").and_then(|it| it.split([',', '}', ' ', '\n']).next());
                if let Some(name) = alias.or(path.rsplit("::").next()) {
                    imported.insert(name.to_owned(), path.to_owned());
                }
            }
        }
        Self { source, imported, globs }
    }

    fn defines(&self, name: &str) -> bool {
        let code = &self.source.code;
        let follows_keyword = |at: usize| {
            let before = code[..at].split_whitespace().next_back();
            before.is_some_and(|word| ITEM_KEYWORDS.contains(&word))
        };
        words(code, name).any(follows_keyword)
    }
}

/// Returns the path of the module that contains `module`.
pub(crate) fn parent(module: &str) -> &str {
    module.rsplit_once("::").map_or("", |(parent, _)| parent)
}

/// Returns whether a path is the `as` or the new name of `old as new`. Inside a group, [`paths`] takes both for paths.
fn is_part_of_alias(code: &str, named: &NamedPath) -> bool {
    let word = &code[named.at..named.end];
    word == "as" || !word.contains("::") && code[..named.at].ends_with(" as ")
}
