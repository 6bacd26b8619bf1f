//! The flags by which the DataNode recognises commands. A row can inherit flags from another row, so each flag is checked on all rows.

use annulet_commands::{Flags, TABLE};

fn commands_with(flag: Flags) -> Vec<&'static str> {
    TABLE.iter().filter(|spec| spec.flags.contains(flag)).map(|spec| spec.name).collect()
}

#[test]
fn no_row_inherits_a_flag_that_is_meant_for_another_command() {
    for (flag, expected) in [
        (
            Flags::AFTER_EARLIER_REPLIES,
            "bgrewriteaof bgsave client|pause client|tracking lastsave monitor save shutdown",
        ),
        (Flags::BEFORE_MULTI, "auth client|tracking hello select"),
        (Flags::ALLOW_SUBSCRIBED, "ping quit reset"),
        (Flags::NEEDS_CLUSTER, "client|pause client|unpause lastsave monitor watch"),
        (Flags::FLUSH, "flushall flushdb"),
        (Flags::ALL_DATABASES, "flushall"),
        (Flags::VISITS_ALL_KEYS, "flushdb keys resumeexpiry"),
        (Flags::READS_UNNAMED_KEYS, "dumpslot"),
        (Flags::SCRIPT_BY_SHA1, "evalsha evalsha_ro"),
        (Flags::CALLS_FUNCTION, "fcall fcall_ro"),
        (Flags::TRANSACTION_PARTS, ""),
        (Flags::LOADS_OWN_VALUE, "get"),
        (Flags::KEEPS_VALUE, "getex"),
        (Flags::MAY_DECOMPRESS, "getex move persist rename renamenx"),
        (Flags::SECRET_ARGUMENTS, "auth"),
        (Flags::SECRET_OPTIONS, "acl|dryrun acl|setuser hello"),
        (Flags::SECRET_SETTINGS, "config"),
        (Flags::MOVES_TO_DATABASE, "move"),
        (Flags::COPIES_TO_DATABASE, "copy"),
        (
            Flags::IGNORES_VALUES,
            "del dumpslot exists expire expireat expiretime mset msetex msetnx object|freq object|idletime object|refcount persist pexpire pexpireat pexpiretime psetex pttl restore setex setnx touch ttl type unlink",
        ),
    ] {
        assert_eq!(commands_with(flag).join(" "), expected);
    }
}

#[test]
fn exactly_the_subcommands_of_client_keep_the_effect_of_client_caching() {
    let names = TABLE.iter().map(|spec| spec.name);
    let subcommands: Vec<_> = names.filter(|name| name.starts_with("client|")).collect();
    assert_eq!(commands_with(Flags::KEEPS_CACHING), subcommands);
}
