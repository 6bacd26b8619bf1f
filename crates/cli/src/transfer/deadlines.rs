//! Suspends expiry while keys are loaded, by moving each deadline into [`SUSPENDED_DEADLINES`].
//!
//! Only the source may decide that a key has expired: its PERSIST may still be on the way when the deadline passes here.

use annulet_commands::{CommandArgs, DeadlineArgument, SUSPENDED_DEADLINES, find};

use super::args::NodeArgs;
use super::target::Target;
use crate::error::{CliError, CliResult};
use crate::output::ProgressReporter;

/// What to do after a restore or import that has ended at once.
pub(crate) const RESUME_ADVICE: &str = "start again with --flush, or run RESUMEEXPIRY in each loaded database to let the copied keys expire";

const SHIFT_MS: i64 = SUSPENDED_DEADLINES.start as i64;
/// Deadlines from this one on, in the year 2286, are not suspended.
const SUSPENDABLE_MS_MAX: i64 = (SUSPENDED_DEADLINES.end - SUSPENDED_DEADLINES.start) as i64;

/// Returns the suspended form of a deadline or time to live in milliseconds.
///
/// # Errors
/// The reason, for a deadline that would be taken for a suspended one. If writes follow, those of hash fields must also keep their
/// order, for the options GT and LT of later writes.
pub(crate) fn suspended(
    millis: i64,
    is_hash_field: bool,
    has_later_writes: bool,
) -> Result<i64, &'static str> {
    match millis {
        ..SUSPENDABLE_MS_MAX => Ok(millis.max(1) + SHIFT_MS),
        _ if millis >= SHIFT_MS + SUSPENDABLE_MS_MAX => Ok(millis),
        _ if is_hash_field && has_later_writes => {
            Err("a field expires between the years 2286 and 4188")
        }
        SUSPENDABLE_MS_MAX..SHIFT_MS => Ok(millis),
        _ => Err("it expires between the years 3871 and 4188"),
    }
}

/// Turns a command that has succeeded at the source into a request with the same effect, and suspends its deadline if it has one.
///
/// # Errors
/// The reason, if the deadline is not a number or cannot be suspended.
pub(crate) fn suspend(
    words: &mut CommandArgs<'_>,
    has_later_writes: bool,
) -> Result<(), &'static str> {
    let Some(spec) = words.first().and_then(|name| find(name)) else { return Ok(()) };
    spec.adapt_replicated(words);
    let Some(DeadlineArgument { position, unit_ms, is_for_fields }) = spec.deadline_argument(words)
    else {
        return Ok(());
    };
    let number = words.get(position).and_then(|it| str::from_utf8(it).ok()?.parse::<i64>().ok());
    let millis = number.and_then(|it| it.checked_mul(unit_ms)).ok_or("its time is not a number")?;
    let millis = suspended(millis, is_for_fields, has_later_writes)?;
    words[position] = (millis / unit_ms).to_string().into_bytes().into();
    Ok(())
}

/// Resumes expiry in the chosen databases after keys have been written, whatever the outcome. A failure then says what state they are in.
pub(crate) async fn resume<T>(
    node: &NodeArgs,
    target: &mut Target,
    outcome: CliResult<T>,
) -> CliResult<T> {
    let resumed = async {
        // The connection of the writes may have failed.
        target.reconnect(node).await?;
        let databases = target.databases.targets();
        let mut progress = ProgressReporter::new();
        for (done, db) in (0..).zip(&databases) {
            progress.show(done, databases.len() as u64, "restoring expiry times; do not interrupt");
            target.call(*db, "RESUMEEXPIRY").await?;
        }
        Ok::<_, CliError>(())
    };
    let resumed = resumed.await.map_err(|error| {
        format!("keys do not expire until you run RESUMEEXPIRY in each loaded database: {error}")
    });
    let outcome = match outcome {
        // A mode may have changed since the last check.
        Ok(result) if resumed.is_ok() => target.checked_info().await.map(|_| result),
        outcome => outcome,
    };
    match (outcome, resumed) {
        (Ok(result), Ok(())) => Ok(result),
        (Ok(_), Err(problem)) => {
            Err(CliError::Failed(format!("all keys are copied, but {problem}")))
        }
        (Err(error), resumed) => Err(CliError::Failed(format!(
            "{error}\nThe cluster may have an incomplete copy. To start again, add --flush.{}",
            resumed.err().map(|problem| format!("\nIts {problem}")).unwrap_or_default()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(line: &str) -> Result<String, &'static str> {
        let mut words: CommandArgs<'_> = line.split(' ').map(|it| it.as_bytes().into()).collect();
        suspend(&mut words, true).map(|()| String::from_utf8(words.join(&b' ')).unwrap())
    }

    #[test]
    fn a_restore_keeps_a_late_deadline_of_a_field() {
        assert_eq!(suspended(12_000_000_000_000, true, false), Ok(12_000_000_000_000));
        assert!(suspended(65_000_000_000_000, true, false).is_err());
    }

    #[test]
    fn forms_that_only_a_replica_or_redis_8_takes_are_adapted() {
        for (line, expected) in [
            ("hsetex k fields 1 ex v PXAT 5", "hsetex k PXAT 60000000000005 fields 1 ex v"),
            ("HPEXPIREAT k 5 fields 1 f gt", "HPEXPIREAT k 60000000000005 gt fields 1 f"),
            ("xadd k keepref maxlen = 1 limit 9 1-0 a b", "xadd k keepref maxlen = 1 1-0 a b"),
            ("xadd k 1-0 limit 9", "xadd k 1-0 limit 9"),
            ("xtrim k minid = 1-0 limit 9", "xtrim k minid = 1-0"),
        ] {
            assert_eq!(rewritten(line).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn only_deadlines_are_changed() {
        for (line, expected) in [
            ("SET ex px pxat 5", "SET ex px pxat 60000000000005"),
            ("set k v NX EX 5", "set k v NX EX 60000000005"),
            ("SET k ex KEEPTTL", "SET k ex KEEPTTL"),
            ("PEXPIREAT k 5 GT", "PEXPIREAT k 60000000000005"),
            ("PEXPIREAT k 33000000000000 GT", "PEXPIREAT k 33000000000000"),
            ("HPEXPIREAT k 5 GT FIELDS 1 f", "HPEXPIREAT k 60000000000005 GT FIELDS 1 f"),
            ("HSETEX k FIELDS 1 ex 5", "HSETEX k FIELDS 1 ex 5"),
            ("RESTORE k 0 payload", "RESTORE k 0 payload"),
            ("msetex 2 a 1 ex 2 nx PXAT 5", "msetex 2 a 1 ex 2 nx PXAT 60000000000005"),
            ("SET k v IFEQ ex PXAT 5", "SET k v IFEQ ex PXAT 60000000000005"),
            ("SET k v IFEQ ex", "SET k v IFEQ ex"),
            ("SETEX k 5 v", "SETEX k 60000000005 v"),
        ] {
            assert_eq!(rewritten(line).as_deref(), Ok(expected));
        }
        for line in ["PEXPIREAT k 60000000000005", "HPEXPIREAT k 33000000000000", "SET k v EX"] {
            assert!(rewritten(line).is_err(), "{line}");
        }
    }
}
