//! Checks which crate may use what (docs/architecture.md).
//!
//! Pure crates do not use tokio; servers and the client do not use each other; only `store` uses dashmap; only `net` opens sockets,
//! reads clocks and draws random numbers. Tests may use everything.

use super::paths::{NamedPath, paths};
use super::source::Source;
use super::{File, Finding};

/// One crate of the project and the other ones that it may use.
struct CrateRules {
    name: &'static str,
    pure: bool,
    dependencies: &'static [&'static str],
}

const CRATES: [CrateRules; 16] = [
    CrateRules { name: "ring", pure: true, dependencies: &[] },
    CrateRules { name: "resp", pure: true, dependencies: &[] },
    CrateRules { name: "catalogue", pure: true, dependencies: &["resp"] },
    CrateRules { name: "store", pure: true, dependencies: &["ring"] },
    CrateRules {
        name: "commands",
        pure: true,
        dependencies: &["catalogue", "resp", "ring", "scripting", "store"],
    },
    CrateRules { name: "scripting", pure: true, dependencies: &["resp"] },
    CrateRules { name: "cluster", pure: true, dependencies: &["ring"] },
    CrateRules { name: "net", pure: false, dependencies: &["resp"] },
    CrateRules { name: "disk", pure: false, dependencies: &["net", "ring", "store"] },
    CrateRules { name: "namenode", pure: false, dependencies: &["cluster", "net", "resp", "ring"] },
    CrateRules {
        name: "datanode",
        pure: false,
        dependencies: &["cluster", "commands", "disk", "net", "resp", "ring", "store"],
    },
    CrateRules { name: "client", pure: false, dependencies: &["catalogue", "net", "resp", "ring"] },
    CrateRules {
        name: "dashboard",
        pure: false,
        dependencies: &["client", "cluster", "namenode", "net"],
    },
    CrateRules {
        name: "cli",
        pure: false,
        // `store` for the allocator of the process: the binary selects it, and implementing one is unsafe.
        dependencies: &[
            "client",
            "cluster",
            "commands",
            "dashboard",
            "datanode",
            "namenode",
            "net",
            "ring",
            "store",
        ],
    },
    CrateRules {
        name: "sim",
        pure: false,
        dependencies: &[
            "client", "cluster", "commands", "datanode", "namenode", "net", "resp", "ring", "store",
        ],
    },
    CrateRules { name: "xtask", pure: false, dependencies: &["commands"] },
];

/// Packages that only some crates may use: the package, these crates, and what the others use instead.
const RESTRICTED_PACKAGES: [(&str, &[&str], &str); 7] = [
    ("dashmap", &["store"], "annulet_store::Keyspace"),
    ("hashbrown", &["store"], "annulet_store::Keyspace, or a map of std"),
    ("redis-protocol", &["client"], "annulet_resp for requests, annulet_client for replies"),
    ("socket2", &["net", "sim"], "annulet_net::tcp"),
    ("rustix", &["net", "sim"], "annulet_net::clock"),
    ("getrandom", &["net", "sim"], "annulet_net::random"),
    ("rand", &["sim"], "annulet_net::random, or a seed that is passed in"),
];

/// Names that open sockets or read clocks, and what to use instead.
const RESTRICTED_NAMES: [(&str, &str); 11] = [
    ("std::net", "annulet_net::tcp"),
    ("TcpStream::connect", "annulet_net::tcp::connect"),
    ("TcpListener::bind", "annulet_net::tcp::listen"),
    ("TcpSocket", "annulet_net::tcp"),
    ("UdpSocket", "annulet_net"),
    ("UnixStream", "annulet_net"),
    ("UnixListener", "annulet_net"),
    ("lookup_host", "annulet_net::tcp::connect"),
    ("SystemTime", "annulet_net::clock::unix_millis"),
    ("std::time::Instant", "annulet_net::clock::boot_millis"),
    ("Instant::now", "annulet_net::clock::boot_millis"),
];
const IO_CRATES: [&str; 2] = ["net", "sim"];

/// Types that only hold addresses are allowed everywhere.
const ADDRESS_TYPES: [&str; 6] =
    ["IpAddr", "Ipv4Addr", "Ipv6Addr", "SocketAddr", "SocketAddrV4", "SocketAddrV6"];

/// Checks the dependency tables of `crates/<name>/Cargo.toml`.
pub(crate) fn check_manifest(file: &File, findings: &mut Vec<Finding>) {
    let Some(rules) = rules_of(file) else {
        let message = "this crate is in no row of the import rules; a new crate needs a reason in docs/architecture.md \
                    and a row in crates/xtask/src/tidy/imports.rs";
        findings.push(Finding { path: file.path.clone(), line: 1, message: message.to_owned() });
        return;
    };
    if !file.text.lines().any(|line| line.starts_with("[lints")) {
        let message = "no [lints] table, so that rustc and clippy check less here; add `[lints]` with `workspace = true`";
        findings.push(Finding { path: file.path.clone(), line: 1, message: message.to_owned() });
    }
    let mut for_tests = false;
    let mut in_dependencies = false;
    for (index, line) in file.text.lines().enumerate() {
        let line = line.trim();
        if let Some(table) = line.strip_prefix('[') {
            let table = table.trim_end_matches(']');
            for_tests = table.starts_with("dev-dependencies");
            in_dependencies = table.ends_with("dependencies");
            let single = table.split_once("dependencies.").map(|(_, package)| package);
            if let Some(message) =
                single.and_then(|package| refuse_package(rules, package, for_tests))
            {
                findings.push(Finding { path: file.path.clone(), line: index + 1, message });
            }
        } else if in_dependencies && !line.starts_with('#') {
            let package = line.split(['.', '=', ' ']).next().unwrap_or_default().trim_matches('"');
            if let Some(message) = refuse_package(rules, package, for_tests) {
                findings.push(Finding { path: file.path.clone(), line: index + 1, message });
            }
        }
    }
}

/// Checks every path that the code of a crate's `src` names.
pub(crate) fn check_source(source: &Source<'_>, findings: &mut Vec<Finding>) {
    let Some(rules) = rules_of(source.file) else { return };
    if source.is_test() {
        return;
    }
    for named in paths(&source.code) {
        let package = named.package();
        let refused = package.and_then(|package| refuse_package(rules, &package, false));
        let refused = refused.or_else(|| refuse_name(rules, &named));
        if let Some(message) = refused {
            findings.push(source.finding(named.at, message));
        }
    }
}

fn rules_of(file: &File) -> Option<&'static CrateRules> {
    let name = file.path.strip_prefix("crates/")?.split('/').next()?;
    CRATES.iter().find(|rules| rules.name == name)
}

fn refuse_package(rules: &CrateRules, package: &str, for_tests: bool) -> Option<String> {
    if let Some(other) = package.strip_prefix("annulet-") {
        let allowed = other == rules.name || rules.dependencies.contains(&other);
        return (!allowed).then(|| {
            let known = if rules.dependencies.is_empty() { "none of ours".to_owned() } else { rules.dependencies.join(", ") };
            format!("{} may not use {package} (it may use {known}); move the code, or pass it as an argument", rules.name)
        });
    }
    if package == "tokio" && rules.pure {
        let message =
            "is pure and may not use tokio; do the I/O in the caller, and pass in the result";
        return Some(format!("{} {message}", rules.name));
    }
    let (_, users, instead) =
        RESTRICTED_PACKAGES.iter().find(|(restricted, ..)| *restricted == package)?;
    if users.contains(&rules.name) || for_tests {
        return None;
    }
    Some(format!("only {} may use {package}; use {instead}", users.join(" and ")))
}

fn refuse_name(rules: &CrateRules, named: &NamedPath) -> Option<String> {
    if IO_CRATES.contains(&rules.name) {
        return None;
    }
    let (restricted, instead) = RESTRICTED_NAMES.iter().find(|(restricted, _)| {
        named
            .after(restricted)
            .is_some_and(|next| !(*restricted == "std::net" && ADDRESS_TYPES.contains(&next)))
    })?;
    Some(match rules.pure {
        true => {
            format!(
                "{} is pure and may not use {restricted}; take the value as an argument",
                rules.name
            )
        }
        false => format!("only {} may use {restricted}; use {instead}", IO_CRATES.join(" and ")),
    })
}
