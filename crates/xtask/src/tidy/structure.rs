//! Checks the structure of the DataNode and of the coordinator: the order of their folders, the size of import cycles, and their main types.

use std::collections::{BTreeMap, BTreeSet};

use super::modules::{Import, ModuleTree, parent};
use super::source::{Source, body, closing, words};
use super::{File, Finding};

/// The order of the modules inside a layer, from top to bottom. A listed module may import only from listed modules to its right.
/// Modules that `|` joins may not import from each other. A layer with several folders has to list all of them.
const FOLDER_ORDERS: &[(&str, &str)] = &[
    (
        "session",
        "parking accept|batch|large_request dispatch commands routing barrier connection loop_state|retry",
    ),
    ("tasks", "control drain|migration|mode_switch|persistence|replication"),
    ("peer", "server forwarded requests link"),
    ("memory", "analysis write_room|replicas expiry|compression|spill|eviction|defrag policy"),
    ("durability", "replica|replication gate|log_queue positions"),
    ("state", "migration|network|slots lifecycle clients stats topology"),
];
/// The order of the modules of the coordinator, in the notation of [`FOLDER_ORDERS`].
const COORDINATOR_ORDER: &[(&str, &str)] = &[(
    "coordinator",
    "invariants|report requests recovery leading mover planner members state api",
)];
/// The beginning of the paths of the coordinator's files.
const COORDINATOR_PATH: &str = "crates/cluster/src/coordinator";
/// The largest number of modules in one import cycle.
const CYCLE_MODULES_MAX: usize = 5;
/// The file that defines `Node`.
const NODE_FILE: &str = "crates/datanode/src/node.rs";
/// The largest number of fields of `Node`, and of `Coordinator`.
const FIELDS_MAX: usize = 15;
/// The file that defines the levels of memory, and their largest number. No other file can construct one.
const LEVELS_FILE: &str = "crates/datanode/src/memory/policy.rs";
const LEVELS_MAX: usize = 10;

/// Checks the crate `datanode`, and the coordinator.
pub(crate) fn check(files: &[File], findings: &mut Vec<Finding>) {
    for source in files.iter().filter(|it| it.path == LEVELS_FILE).map(Source::new) {
        // The first match is the definition of the type.
        if let Some((at, _)) = source.code.match_indices("Level(").nth(LEVELS_MAX + 1) {
            let message = format!("more than {LEVELS_MAX} levels of memory; use one that exists");
            findings.push(source.finding(at, message));
        }
    }
    for (name, path, orders) in [
        ("datanode", "crates/datanode/src/", FOLDER_ORDERS),
        ("cluster", COORDINATOR_PATH, COORDINATOR_ORDER),
    ] {
        let root = format!("crates/{name}/src/lib.rs");
        let files = files
            .iter()
            .filter(|it| it.path.starts_with(path) && it.path.ends_with(".rs") || it.path == root);
        let tree = ModuleTree::new(name, files.clone());
        let imports = tree.imports();
        check_folders_are_listed(&tree, orders, findings);
        check_order(&tree, &imports, orders, findings);
        check_cycles(&tree, &imports, findings);
        let check_source = if path == COORDINATOR_PATH { check_coordinator } else { check_node };
        files
            .map(Source::new)
            .filter(|it| !it.is_test())
            .for_each(|it| check_source(&it, findings));
    }
}

/// Returns the layer of a module, and the name of the layer's child that is or contains the module.
fn layer_and_child(module: &str) -> Option<(&str, &str)> {
    let mut segments = module.split("::");
    segments.next().zip(segments.next())
}

/// Returns the position of a layer's child in the order of that layer, or `None` if the child is not listed.
fn rank(orders: &[(&str, &str)], layer: &str, child: &str) -> Option<usize> {
    let (_, order) = orders.iter().find(|(name, _)| *name == layer)?;
    order.split(' ').position(|group| group.split('|').any(|name| name == child))
}

/// Refuses a folder that has other folders beside it and is not listed. Deeper folders belong to their one parent.
fn check_folders_are_listed(
    tree: &ModuleTree<'_>,
    orders: &[(&str, &str)],
    findings: &mut Vec<Finding>,
) {
    let folders: BTreeSet<_> =
        tree.names().filter_map(|module| layer_and_child(parent(module))).collect();
    for module in tree.names() {
        let Some((layer, child)) = module.split_once("::") else { continue };
        let has_several_folders = folders.iter().filter(|(other, _)| *other == layer).count() > 1;
        if has_several_folders
            && folders.contains(&(layer, child))
            && rank(orders, layer, child).is_none()
        {
            let message = format!(
                "the folder {child} has no place in the order of {layer}; add it in crates/xtask/src/tidy/structure.rs"
            );
            findings.push(tree.finding(module, 0, message));
        }
    }
}

fn check_order(
    tree: &ModuleTree<'_>,
    imports: &[Import<'_>],
    orders: &[(&str, &str)],
    findings: &mut Vec<Finding>,
) {
    for import in imports {
        if let Some((layer, own)) = layer_and_child(import.from)
            && let Some((other_layer, other)) = layer_and_child(import.to)
            && layer == other_layer
            && own != other
            && let Some(own_rank) = rank(orders, layer, own)
            && rank(orders, layer, other).is_some_and(|other_rank| other_rank <= own_rank)
        {
            let message = format!(
                "{layer}::{own} may not import from {layer}::{other}, which is not below it; move the item down, or pass it as an argument"
            );
            findings.push(tree.finding(import.from, import.at, message));
        }
    }
}

/// Refuses each large set of modules that all reach each other by imports. A module's imports from its own parent do not count.
fn check_cycles(tree: &ModuleTree<'_>, imports: &[Import<'_>], findings: &mut Vec<Finding>) {
    let mut targets = BTreeMap::<&str, BTreeSet<&str>>::new();
    for import in imports.iter().filter(|import| import.to != parent(import.from)) {
        targets.entry(import.from).or_default().insert(import.to);
    }
    let reachable: BTreeMap<_, _> =
        tree.names().map(|module| (module, reachable_from(module, &targets))).collect();
    for (&module, reached) in &reachable {
        let leads_back = |other: &&str| reachable.get(other).is_some_and(|it| it.contains(module));
        let cycle: Vec<&str> = reached.iter().copied().filter(leads_back).collect();
        // Each cycle is reported once, at its first module.
        if cycle.len() > CYCLE_MODULES_MAX && cycle[0] == module {
            let message = format!(
                "an import cycle of {} modules, at most {CYCLE_MODULES_MAX} are allowed: {}; move what they share into a module below them",
                cycle.len(),
                cycle.join(", ")
            );
            findings.push(tree.finding(module, 0, message));
        }
    }
}

fn reachable_from<'t>(
    module: &'t str,
    targets: &BTreeMap<&'t str, BTreeSet<&'t str>>,
) -> BTreeSet<&'t str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![module];
    while let Some(next) = pending.pop() {
        if reached.insert(next) {
            pending.extend(targets.get(next).into_iter().flatten());
        }
    }
    reached
}

/// Checks that `Node` only assembles its parts: it has few fields, and no method but `new`.
fn check_node(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let code = &source.code;
    for at in words(code, "Node") {
        if !code[at + "Node".len()..].trim_start().starts_with('{') {
            continue;
        }
        let Some(open) = body(code, at) else { continue };
        let block = &code[open..closing(code, open)];
        // The path before the name is skipped, as in `impl crate::node::Node`.
        let before = code[..at].trim_end_matches(|c: char| c.is_alphanumeric() || "_:".contains(c));
        match before.split_whitespace().next_back() {
            Some("struct") => check_fields(source, "Node", at, findings),
            Some("impl" | "for") => {
                let mut names = words(block, "fn").map(|at| block[at + "fn".len()..].trim_start());
                if source.file.path != NODE_FILE || names.any(|name| !name.starts_with("new(")) {
                    let message = "Node has no method but `new`, in node.rs; give the method to the part that it concerns";
                    findings.push(source.finding(at, message.to_owned()));
                }
            }
            _ => {}
        }
    }
}

/// Checks the number of fields of the struct whose name is at byte `at`.
fn check_fields(source: &Source<'_>, name: &str, at: usize, findings: &mut Vec<Finding>) {
    let code = &source.code;
    let Some(open) = body(code, at) else { return };
    let fields = code[open..closing(code, open)].replace("::", "").matches(':').count();
    if fields > FIELDS_MAX {
        let message = format!(
            "{name} has {fields} fields, at most {FIELDS_MAX} are allowed; put the new state into one of its parts"
        );
        findings.push(source.finding(at, message));
    }
}

/// Checks that a file of the coordinator hides no dependency from the order of the folders, and that `Coordinator` has few fields.
/// A method call needs no import, so a type's methods have to be in the file of the type.
fn check_coordinator(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let code = &source.code;
    let defines = |name: &str| {
        words(code, name)
            .find(|&at| code[..at].ends_with("struct ") || code[..at].ends_with("enum "))
    };
    for at in words(code, "impl").filter(|&at| at == 0 || code[..at].ends_with('\n')) {
        let header = code[at..].split('{').next().unwrap_or_default();
        let name = header
            .split_whitespace()
            .next_back()
            .and_then(|it| it.split('<').next())
            .unwrap_or_default();
        if defines(name).is_none() {
            let message = format!(
                "{name} is defined in another file; move these methods there, or make them functions"
            );
            findings.push(source.finding(at, message));
        }
    }
    if let Some(at) = defines("Coordinator") {
        check_fields(source, "Coordinator", at, findings);
    } else if let Some(at) = words(code, "Coordinator").next() {
        let message = "only coordinator.rs may use Coordinator; pass the parts that are needed";
        findings.push(source.finding(at, message.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: &[(&str, &str)] = &[("layer", "top left|right base")];

    fn file(path: &str, text: &str) -> File {
        File { path: format!("crates/datanode/src/{path}.rs"), text: text.to_owned() }
    }

    /// Returns the number of findings about the order in a layer of four modules, in which `changed` files are added or replaced.
    fn order_findings(changed: &[(&str, &str)]) -> usize {
        let unchanged = [
            ("lib", ""),
            (
                "layer",
                "pub use self::top::{High, Other as Renamed}; pub use base::Low; pub use right::*;",
            ),
            ("layer/top", "pub struct High;"),
            ("layer/left", ""),
            ("layer/left/inner", ""),
            ("layer/right", "pub fn globbed() {}"),
            ("layer/base", "pub struct Low;"),
        ];
        let files: Vec<_> =
            unchanged.iter().chain(changed).map(|(path, text)| file(path, text)).collect();
        let tree = ModuleTree::new("datanode", &files);
        let mut findings = Vec::new();
        check_folders_are_listed(&tree, ORDERS, &mut findings);
        check_order(&tree, &tree.imports(), ORDERS, &mut findings);
        findings.len()
    }

    #[test]
    fn an_import_from_a_folder_above_or_beside_is_refused_also_through_a_reexport() {
        for changed in [
            ("layer/left", "use super::top::High;"),
            ("layer/left", "use super::{base, right};"),
            ("layer/left/inner", "fn f() { crate::layer::top::f() }"),
            ("layer/left", "use super::High;"),
            ("layer/left", "use crate::layer::Renamed;"),
            ("layer/left", "use super::globbed;"),
            ("layer/left", "use crate::layer; fn f(_: layer::High) {}"),
        ] {
            assert_eq!(order_findings(&[changed]), 1, "{changed:?}");
        }
    }

    #[test]
    fn imports_from_below_from_other_crates_and_in_tests_are_accepted() {
        for changed in [
            ("layer/left", "use super::{Low, base::Low as High}; use other::top::High;"),
            ("layer/left/inner", "use super::Item; pub(in crate::layer::top) fn f() {}"),
            ("layer/left", "#[cfg(test)] mod tests { use crate::layer::top; }"),
            ("layer/left/tests", "use crate::layer::top;"),
        ] {
            assert_eq!(order_findings(&[changed]), 0, "{changed:?}");
        }
    }

    #[test]
    fn a_folder_beside_other_folders_has_to_be_listed() {
        assert_eq!(order_findings(&[("layer/stray", ""), ("layer/stray/inner", "")]), 1);
        assert_eq!(order_findings(&[("layer/left/inner/deeper", ""), ("layer/file", "")]), 0);
        assert_eq!(order_findings(&[("other/only", ""), ("other/only/inner", "")]), 0);
    }

    /// Returns the number of cycles that are refused when each of `length` modules imports the next one's item by `path_to`.
    fn cycle_findings(length: usize, path_to: fn(usize) -> String) -> usize {
        let reexports: String = (0..length).map(|at| format!("pub use m{at}::Item{at};")).collect();
        let mut files = vec![file("lib", ""), file("layer", &reexports)];
        for at in 0..length {
            files.push(file(
                &format!("layer/m{at}"),
                &format!("use {};", path_to((at + 1) % length)),
            ));
        }
        let mut findings = Vec::new();
        check(&files, &mut findings);
        findings.len()
    }

    #[test]
    fn a_cycle_of_six_modules_is_refused_also_through_reexports_of_their_parent() {
        assert_eq!(cycle_findings(5, |next| format!("super::m{next}::Item{next}")), 0);
        assert_eq!(cycle_findings(6, |next| format!("super::m{next}::Item{next}")), 1);
        assert_eq!(cycle_findings(6, |next| format!("super::Item{next}")), 1);
    }

    #[test]
    fn imports_of_a_parents_own_items_form_no_cycle() {
        assert_eq!(cycle_findings(6, |_| "super::OwnItem".to_owned()), 0);
    }

    #[test]
    fn the_coordinator_calls_in_one_direction_and_stays_small() {
        let findings = |path: &str, text: &str| {
            let files = [
                ("lib", ""),
                ("coordinator", ""),
                ("coordinator/mover", ""),
                ("coordinator/planner", ""),
                (path, text),
            ];
            let file = |(path, text): (&str, &str)| File {
                path: format!("crates/cluster/src/{path}.rs"),
                text: text.to_owned(),
            };
            let mut findings = Vec::new();
            check(&files.map(file), &mut findings);
            findings.len()
        };
        assert_eq!(findings("coordinator/mover", "use crate::coordinator::planner::plan;"), 0);
        assert_eq!(findings("coordinator/planner", "use crate::coordinator::mover::start;"), 1);
        assert_eq!(findings("coordinator/mover", "struct Own<'a>;\nimpl<'a> Own<'a> {}"), 0);
        assert_eq!(findings("coordinator/mover", "impl Leader<'_> {}"), 1);
        assert_eq!(findings("coordinator/mover", "fn f(all: &mut Coordinator) {}"), 1);
        let with_fields = |count| format!("struct Coordinator {{ {} }}", "a: A,".repeat(count));
        assert_eq!([15, 16].map(|count| findings("coordinator", &with_fields(count))), [0, 1]);
    }

    fn node_findings(path: &str, text: &str) -> usize {
        let mut findings = Vec::new();
        check(&[file(path, text)], &mut findings);
        findings.len()
    }

    #[test]
    fn node_has_at_most_fifteen_fields() {
        let node = |fields| format!("struct Node {{ {} }}", "a: std::sync::Arc<A>,".repeat(fields));
        assert_eq!(node_findings("node", &node(15)), 0);
        assert_eq!(node_findings("node", &node(16)), 1);
    }

    #[test]
    fn node_has_no_method_but_new() {
        assert_eq!(node_findings("node", "impl Node { fn new() -> Node { Node {} } }"), 0);
        assert_eq!(node_findings("node", "impl Node { fn new() {} fn new_id() {} }"), 1);
        assert_eq!(node_findings("exec", "impl crate::node::Node { fn new() {} }"), 1);
        assert_eq!(node_findings("exec", "impl Helper for Node {}"), 1);
        assert_eq!(node_findings("exec", "impl DataNode { fn f(&self) -> &Node {} }"), 0);
    }
}
