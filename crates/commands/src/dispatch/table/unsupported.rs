//! Commands of Redis and Valkey that annulet leaves out on purpose, with the reasons for error replies and `docs/reference/commands.md`.

use annulet_resp::Error;

/// Length in bytes above which a word is not the name of a command or subcommand.
const NAME_BYTES_MAX: usize = 32;

/// The part before the dot in the commands of the modules that come with Redis 8 or with Valkey.
const MODULE_PREFIXES: [&str; 11] =
    ["_ft", "bf", "cf", "cms", "ft", "json", "search", "tdigest", "timeseries", "topk", "ts"];
/// Commands that Redis refuses in scripts too, so that their errors roll nothing back.
const NOT_IN_SCRIPTS: [&str; 7] =
    ["debug", "failover", "psync", "replconf", "replicaof", "slaveof", "sync"];
const NO_VECTOR_SETS: &str = "There is no vector set type.";

/// Implements [`Dispatcher::is_unsupported`](crate::Dispatcher::is_unsupported).
pub(crate) fn is_unsupported(name: &str) -> bool {
    let container = name.split_once('|').map_or(name, |(container, _)| container);
    [name, container].iter().any(|name| unsupported_reason(name).is_some())
        || name.split_once('.').is_some_and(|(prefix, _)| MODULE_PREFIXES.contains(&prefix))
}

/// Returns whether a command belongs to a module of Redis or Valkey. `name` is in lower case.
pub fn is_module_command(name: &str) -> bool {
    // Only the module for vector sets has names without a dot.
    name.contains('.') || unsupported_reason(name) == Some(NO_VECTOR_SETS)
}

/// Returns why a command is left out, if it is. `name` is in lower case: `swapdb`, or `module|load` for a subcommand.
pub fn unsupported_reason(name: &str) -> Option<&'static str> {
    Some(match name {
        "arcount" | "ardel" | "ardelrange" | "arget" | "argetrange" | "argrep" | "arinfo"
        | "arinsert" | "arlastitems" | "arlen" | "armget" | "armset" | "arnext" | "arop"
        | "arring" | "arscan" | "arseek" | "arset" => {
            "There is no array type. Use a list or a hash."
        }
        "client|capa" => {
            "Valkey uses it to redirect clients from a replica to the primary. In annulet, every node answers for every key."
        }
        "client|import-source" => "Use 'annulet import' to copy the keys of another server.",
        "cluster|flushslot" => "Use CLUSTER GETKEYSINSLOT and UNLINK to empty one slot.",
        "clusterscan" => "Use SCAN on the client port, which returns the keys of all nodes.",
        "commandlog" => "Only slow commands are logged. Use SLOWLOG.",
        "debug" => "It depends on the internals of Redis, and annulet is built differently.",
        "failover" => "The NameNode starts each failover. Use 'annulet drain' to take a node out.",
        "psync" | "replconf" | "sync" => {
            "Redis cannot be a replica of annulet. Use 'annulet backup' to write an RDB file."
        }
        "replicaof" | "slaveof" => {
            "Use 'annulet import' to copy another server, or CONFIG SET replicas to add replicas."
        }
        "hotkeys" => "Use 'annulet status' or the dashboard to see the hottest keys.",
        "increx" => "Use INCRBY and EXPIRE in a script or a transaction.",
        "migrate"
        | "restore-asking"
        | "trimslots"
        | "cluster|cancelslotmigrations"
        | "cluster|getslotmigrations"
        | "cluster|migrateslots"
        | "cluster|migration"
        | "cluster|syncslots" => {
            "annulet moves keys between nodes automatically when you add or remove a node."
        }
        "module|load" | "module|loadex" | "module|unload" => "annulet cannot load Redis modules.",
        "pfdebug" | "pfselftest" => "It is for Redis's own tests.",
        "script|debug" => "There is no Lua debugger. Use redis.log in the script.",
        "script|show" => {
            "Keep the source of your scripts yourself, because a node may not know a script that EVAL ran on another node."
        }
        "swapdb" => {
            "Databases are spread over several nodes, so they cannot be swapped atomically."
        }
        "vadd" | "vcard" | "vdim" | "vemb" | "vgetattr" | "vinfo" | "vismember" | "vlinks"
        | "vrandmember" | "vrange" | "vrem" | "vsetattr" | "vsim" => NO_VECTOR_SETS,
        "xcfgset" | "xidmprecord" => {
            "XADD has no idempotent mode. To keep a retry from adding a duplicate, give each entry an explicit id."
        }
        "xnack" => {
            "A consumer cannot release a pending stream entry. Use XCLAIM to assign the entry to another consumer."
        }
        _ => return None,
    })
}

/// Returns the error for a command that is left out, if it is. `words` are its name, and that of its subcommand.
#[cold]
pub(super) fn error(words: &[&[u8]]) -> Option<Error> {
    if words.iter().any(|word| word.len() > NAME_BYTES_MAX) {
        return None;
    }
    let name = String::from_utf8(words.join(&b'|')).ok()?.to_ascii_lowercase();
    let reason = unsupported_reason(&name)?;
    let error = if NOT_IN_SCRIPTS.contains(&&*name) { Error::Other } else { Error::Restriction };
    let name = name.replace('|', " ").to_ascii_uppercase();
    Some(error(format!("ERR {name} is not supported. {reason}")))
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    fn error(words: &[&[u8]]) -> String {
        let resolved = crate::resolve(OwnedArgs::from_iter(words).as_args());
        resolved.map(drop).unwrap_err().to_string()
    }

    #[test]
    fn a_command_that_is_left_out_is_refused_with_the_reason() {
        assert!(error(&[b"SwapDB", b"0"]).starts_with("ERR SWAPDB is not supported. Databases"));
        assert!(
            error(&[b"script", b"debug"]).starts_with("ERR SCRIPT DEBUG is not supported. There")
        );
        for name in ["SYNC", "PSYNC", "REPLCONF"] {
            assert!(error(&[name.as_bytes()]).contains("'annulet backup'"), "{name}");
        }
        assert!(error(&[b"synchronize"]).starts_with("ERR unknown command"));
    }
}
