//! Commands of Redis that annulet leaves out on purpose, with the reasons for error replies and `docs/commands.md`.

use annulet_resp::Error;

/// Length in bytes above which a word is not the name of a command or subcommand.
const NAME_BYTES_MAX: usize = 32;

/// Returns why a command is left out, if it is. `name` is in lower case: `swapdb`, or `acl|load` for a subcommand.
pub fn unsupported_reason(name: &str) -> Option<&'static str> {
    Some(match name {
        "acl|load" | "acl|save" => "There is no file of users.",
        "failover" | "psync" | "replconf" | "replicaof" | "slaveof" | "sync" => {
            "The NameNode decides which node owns what."
        }
        "migrate" | "restore-asking" => "Slots move by themselves when nodes come and go.",
        "module|load" | "module|loadex" | "module|unload" => {
            "Redis's modules are libraries for its own process."
        }
        "pfdebug" | "pfselftest" => "It is for Redis's own tests.",
        "swapdb" => "Databases lie on several nodes, which cannot swap them at one moment.",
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
    let name = name.replace('|', " ").to_ascii_uppercase();
    Some(Error::Other(format!("ERR {name} is not supported. {reason}")))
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
        assert!(error(&[b"acl", b"save"]).starts_with("ERR ACL SAVE is not supported. There"));
        assert!(error(&[b"synchronize"]).starts_with("ERR unknown command"));
    }
}
