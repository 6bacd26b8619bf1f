//! The table of all commands, sorted by name, one row per command. A subcommand follows its container.
//!
//! A family of commands lists its own rows, in any order; the table is put together from them when it is compiled.

mod const_sort;
mod unsupported;

use annulet_catalogue::{Flags, NameIndex, buckets};
use annulet_resp::{Args, Error};

pub(super) use self::unsupported::is_unsupported;
pub use self::unsupported::{is_module_command, unsupported_reason};
use super::cross_slot::{READ_ACROSS, STORE_ACROSS};
use super::partial_values::{VALUE_MEMBERS, VALUE_RESULT};
use crate::api::spec::Spec;
use crate::families::key::transfer;
use crate::families::stream::xread::LAST_ID;
use crate::families::transactions::{
    CHECK_MEMORY, COMMIT_STEP, EXEC_PARTS, READ_PARTS, UNWATCH_KEYS, WATCH_KEYS,
};
use crate::families::{
    bitmap, cluster, connection, geo, hash, hyperloglog, key, list, pubsub, scripting, server, set,
    sorted_set, stream, string, transactions,
};

/// The rows of every family.
const FAMILIES: &[&[&Spec]] = &[
    bitmap::ROWS,
    cluster::ROWS,
    connection::ROWS,
    geo::ROWS,
    hash::ROWS,
    hyperloglog::ROWS,
    key::ROWS,
    list::ROWS,
    pubsub::ROWS,
    scripting::ROWS,
    server::ROWS,
    set::ROWS,
    sorted_set::ROWS,
    stream::ROWS,
    string::ROWS,
    transactions::ROWS,
];

const ROWS: [&Spec; const_sort::count(FAMILIES)] = const_sort::sorted(FAMILIES);
const _: () = assert!(ROWS.len() <= crate::api::acl::COMMANDS_MAX);

/// The rows side by side, so that the address of a row tells its number.
static SPECS: [Spec; ROWS.len()] = const_sort::copied(&ROWS);

/// Every command, sorted by name. Duplicate names are found at compile time.
pub static TABLE: &[&Spec] = &const_sort::references(&SPECS);

/// Returns the index of a command in [`TABLE`], for statistics about each command. A command that only nodes send counts as the
/// one that it is a part of.
#[inline]
pub fn number(spec: &Spec) -> usize {
    let distance = std::ptr::from_ref(spec).addr().wrapping_sub(SPECS.as_ptr().addr());
    match distance / size_of::<Spec>() {
        place if place < SPECS.len() => place,
        _ => number_of_internal(spec),
    }
}

/// Returns the row of a command that only nodes send.
pub(super) fn find_internal(name: &[u8]) -> Option<&'static Spec> {
    // No client's command begins like this.
    name.first().filter(|it| **it == b'*')?;
    [&EXEC_PARTS, &COMMIT_STEP, &READ_PARTS, &WATCH_KEYS, &UNWATCH_KEYS, &CHECK_MEMORY]
        .into_iter()
        .chain([&READ_ACROSS, &STORE_ACROSS, &VALUE_MEMBERS, &VALUE_RESULT, &LAST_ID])
        .chain(&transfer::INTERNAL)
        .find(|spec| spec.name.as_bytes() == name)
}

#[cold]
fn number_of_internal(spec: &Spec) -> usize {
    let whole: &[u8] = match spec.name {
        "*watch" => b"watch",
        "*unwatch" => b"unwatch",
        _ => b"exec",
    };
    NAMES.position(whole).unwrap_or_default()
}

static NAMES: NameIndex<{ ROWS.len() }, { buckets(&const_sort::names(&ROWS)) }> =
    NameIndex::new(const_sort::names(&ROWS));

/// Returns the row of the command in a request, or of the subcommand of a container such as `CLIENT`. An unknown name or a
/// wrong number of arguments is the error to be answered.
#[inline(always)]
pub fn resolve(args: Args<'_>) -> Result<&'static Spec, Error> {
    match NAMES.position(args.name()).map(|row| &SPECS[row]) {
        Some(spec) if !spec.flags.contains(Flags::CONTAINER) && spec.arity.accepts(args.len()) => {
            Ok(spec)
        }
        _ => resolve_subcommand_or_error(args),
    }
}

#[cold]
fn resolve_subcommand_or_error(args: Args<'_>) -> Result<&'static Spec, Error> {
    let Some(row) = NAMES.position(args.name()) else { return Err(unknown_command(args)) };
    let mut spec = TABLE[row];
    if spec.flags.contains(Flags::CONTAINER)
        && let Some(subcommand) = args.get(1)
    {
        spec = NAMES
            .subcommand(row, subcommand)
            .map(|row| TABLE[row])
            .ok_or_else(|| unknown_subcommand(TABLE[row].name, subcommand))?;
    }
    spec.check_arity(args.len())?;
    Ok(spec)
}

#[cold]
fn unknown_command(args: Args<'_>) -> Error {
    unsupported::error(&[args.name()]).unwrap_or_else(|| Error::unknown_command(args))
}

#[cold]
fn unknown_subcommand(command: &'static str, subcommand: &[u8]) -> Error {
    unsupported::error(&[command.as_bytes(), subcommand])
        .unwrap_or_else(|| Error::unknown_subcommand(command, subcommand))
}

/// Returns the row with this name in any case: `get`, or `client|list` for a subcommand.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    NAMES.find(name).map(|row| TABLE[row])
}

/// Returns the subcommands of a container; nothing for any other command.
pub(super) fn subcommands(spec: &Spec) -> &'static [&'static Spec] {
    let rows = NAMES.position(spec.name.as_bytes()).map_or(0..0, |row| NAMES.subcommands(row));
    &TABLE[rows]
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    fn resolved(line: &str) -> Result<&'static str, String> {
        let args = OwnedArgs::from_iter(line.split(' '));
        resolve(args.as_args()).map(|spec| spec.name).map_err(|error| error.to_string())
    }

    #[test]
    fn every_row_is_found_by_its_name_in_any_case() {
        for spec in TABLE {
            let upper = spec.name.to_ascii_uppercase();
            assert_eq!(find(upper.as_bytes()).map(|found| found.name), Some(spec.name));
        }
        assert!(find(b"").is_none() && find(b"getx").is_none() && find(&[b'g'; 300]).is_none());
    }

    #[test]
    fn exactly_the_rows_with_variable_flags_compute_the_access_to_their_key() {
        for spec in TABLE {
            let is_variable = spec.flags.contains(Flags::VARIABLE);
            assert_eq!(spec.extras.key_access.is_some(), is_variable, "{}", spec.name);
        }
    }

    #[test]
    fn reads_with_a_random_reply_or_a_side_effect_are_not_coalescable() {
        let reads = TABLE.iter().filter(|it| it.flags.contains(Flags::READ));
        let mut names: Vec<_> = reads.filter(|it| !it.is_coalescable()).map(|it| it.name).collect();
        names.sort_unstable();
        assert_eq!(
            names.join(" "),
            "dbsize dumpslot eval_ro evalsha_ro fcall_ro hrandfield keys lolwut randomkey scan srandmember touch zrandmember"
        );
        assert!(
            !TABLE
                .iter()
                .any(|it| it.is_coalescable() && (it.is_write() || it.name.contains("rand")))
        );
    }

    #[test]
    fn every_row_has_its_place_as_its_number() {
        for (place, spec) in TABLE.iter().enumerate() {
            assert_eq!(number(spec), place);
            assert_eq!(find(spec.name.as_bytes()).map(number), Some(place));
        }
        for (name, whole) in
            [("*watch", "watch"), ("*exec", "exec"), ("*unwatch", "unwatch"), ("*value", "exec")]
        {
            let internal = find_internal(name.as_bytes()).expect("a row");
            assert_eq!(TABLE[number(internal)].name, whole);
        }
    }

    #[test]
    fn a_name_that_differs_in_one_byte_is_another() {
        for name in
            TABLE.iter().filter(|spec| !spec.name.contains('|')).map(|spec| spec.name.as_bytes())
        {
            for at in 0..name.len() {
                for byte in 0..=u8::MAX {
                    let mut other = name.to_vec();
                    other[at] = byte;
                    let same = other.eq_ignore_ascii_case(name);
                    let found = find(&other).map(|spec| spec.name.as_bytes());
                    assert_eq!(found == Some(name), same, "{}", other.escape_ascii());
                }
            }
        }
    }

    #[test]
    fn a_request_resolves_to_a_command_or_a_subcommand() {
        assert_eq!(resolved("gEt k"), Ok("get"));
        assert_eq!(resolved("CLIENT List"), Ok("client|list"));
        assert_eq!(resolved("COMMAND"), Ok("command"));
        assert_eq!(resolved("command count"), Ok("command|count"));
    }

    #[test]
    fn names_are_judged_before_the_number_of_arguments() {
        assert_eq!(resolved("get"), Err("ERR wrong number of arguments for 'get' command".into()));
        assert_eq!(
            resolved("client"),
            Err("ERR wrong number of arguments for 'client' command".into())
        );
        assert_eq!(
            resolved("client id x"),
            Err("ERR wrong number of arguments for 'client|id' command".into())
        );
        assert_eq!(
            resolved("CLIENT nosuch"),
            Err("ERR unknown subcommand 'nosuch'. Try CLIENT HELP.".into())
        );
        assert_eq!(
            resolved("FOO bar"),
            Err("ERR unknown command 'FOO', with args beginning with: 'bar' ".into())
        );
        assert_eq!(
            resolved("client|id"),
            Err("ERR unknown command 'client|id', with args beginning with: ".into())
        );
        assert_eq!(
            resolved("mset a 1 b"),
            Err("ERR wrong number of arguments for 'mset' command".into())
        );
    }
}
