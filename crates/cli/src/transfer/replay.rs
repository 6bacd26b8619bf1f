//! Turns the writes that Redis sends to a replica, or appends to an append-only file, into requests for annulet.

use std::io::{self, BufRead, ErrorKind, Read, Take};

use annulet_commands::{
    CommandArgs, Flags, OwnedArgs, RestorePlan, Run, Spec, find, has_idempotent_ids,
    is_module_command, resolve,
};
use annulet_net::clock;

use super::databases::{self, DatabaseMap, NO_SUCH_DATABASE, WriteAction};
use super::deadlines;
use super::load::IDEMPOTENT_IDS;
use super::skipped_keys::SkippedKeys;
use super::target::{Target, changes_database};
use crate::error::CliResult;

/// Why a command of a module is unsupported.
pub(crate) const MODULE_COMMAND: &str = "it belongs to a module";
/// The longest line with a length or an annotation, in bytes.
const LINE_BYTES_MAX: u64 = 1024;

/// Follows the commands of one source.
pub(crate) struct ReplayTranslator {
    /// The database that the commands have selected, by its number at the source.
    pub(crate) db: u64,
    /// Whether other sources write to the same databases, as the primaries of a Redis Cluster do.
    is_one_of_many: bool,
}

/// What one command of a source means for annulet.
pub(crate) struct ReplayStep {
    pub(crate) action: ReplayAction,
    /// Why the action lacks all or a part of the command's effect.
    pub(crate) unsupported: Option<&'static str>,
}

/// A change in annulet.
pub(crate) enum ReplayAction {
    Ignore,
    /// Deletes the keys of all chosen databases.
    FlushAll,
    /// Changes the function libraries by this command. The caller keeps them, because all sources share them.
    Function(Vec<Vec<u8>>),
    /// Sends requests, whose deadlines are suspended, to a database of annulet.
    Write {
        db: u8,
        requests: Vec<CommandArgs<'static>>,
        /// Whether the source may have sent the command by itself, because of an expiry or an eviction.
        may_be_expiry: bool,
    },
}

impl ReplayAction {
    /// Queues the requests that change keys.
    pub(crate) async fn queue(self, target: &mut Target) -> CliResult {
        match self {
            Self::Ignore | Self::Function(_) => {}
            Self::FlushAll => target.flush().await?,
            Self::Write { db, requests, .. } => {
                for request in requests {
                    target.push(db, request).await?;
                }
            }
        }
        Ok(())
    }
}

impl ReplayTranslator {
    pub(crate) fn new(is_one_of_many: bool) -> Self {
        Self { db: 0, is_one_of_many }
    }

    /// Translates the next command, and forgets the skipped keys that it deletes.
    ///
    /// # Errors
    /// The reason, if its effect cannot be reproduced.
    pub(crate) fn translate(
        &mut self,
        mut words: Vec<Vec<u8>>,
        databases: &DatabaseMap,
        skipped: &mut SkippedKeys,
    ) -> Result<ReplayStep, String> {
        let step = |action| Ok(ReplayStep { action, unsupported: None });
        let left_out =
            |reason| Ok(ReplayStep { action: ReplayAction::Ignore, unsupported: Some(reason) });
        let name = words.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
        let spec = find(&name);
        let has = |flags| spec.is_some_and(|it| it.flags.contains(flags));
        match &*name {
            b"" | b"PING" | b"REPLCONF" => return step(ReplayAction::Ignore),
            // A replay ends between transactions, and no client uses the copy before that.
            _ if spec.is_some_and(|it| matches!(it.run, Run::Transaction(_) | Run::PubSub(_))) => {
                return step(ReplayAction::Ignore);
            }
            b"SELECT" => {
                self.db = databases::number_at(&words, 1)?;
                return step(ReplayAction::Ignore);
            }
            _ if has(Flags::FLUSH)
                && self.is_one_of_many
                && (has(Flags::ALL_DATABASES) || !databases.excludes(self.db)) =>
            {
                return Err("it would also delete the keys of the other primaries".to_owned());
            }
            b"RESTORE-ASKING" if self.is_one_of_many => {
                return Err("the cluster must not reshard while its writes are copied".to_owned());
            }
            b"RESTORE-ASKING" => words[0] = b"RESTORE".to_vec(),
            _ if has(Flags::ALL_DATABASES) => {
                skipped.flush(None);
                return step(ReplayAction::FlushAll);
            }
            b"FUNCTION" => return step(ReplayAction::Function(words)),
            _ => {}
        }
        let db = match databases.translate(self.db, &mut words)? {
            WriteAction::Ignore => return step(ReplayAction::Ignore),
            WriteAction::Unsupported => return left_out(NO_SUCH_DATABASE),
            WriteAction::Run(_)
                if is_module_command(&String::from_utf8_lossy(&name).to_ascii_lowercase()) =>
            {
                return left_out(MODULE_COMMAND);
            }
            WriteAction::Run(_) if matches!(&*name, b"XCFGSET" | b"XIDMPRECORD") => {
                return left_out(IDEMPOTENT_IDS);
            }
            WriteAction::Run(db) => db,
        };
        // A MOVE may have become a DEL.
        if let Some(spec) = words.first().and_then(|name| find(name))
            && is_for_skipped_key(skipped, db, spec, &words)?
        {
            return step(ReplayAction::Ignore);
        }
        let has_ids = name == b"XADD" && remove_idempotent_id(&mut words);
        let mut unsupported = has_ids.then_some(IDEMPOTENT_IDS);
        let mut requests: Vec<CommandArgs<'static>> = if name.starts_with(b"RESTORE")
            && let [_, key, _, payload, ..] = &mut words[..]
        {
            unsupported = has_idempotent_ids(payload).then_some(IDEMPOTENT_IDS);
            // Its payload may be large, or hold the deadlines of fields.
            let plan = RestorePlan::new(std::mem::take(payload)).map_err(|it| it.to_string())?;
            let key = std::mem::take(key);
            let owned = |part: CommandArgs<'_>| {
                part.into_iter().map(|word| word.into_owned().into()).collect()
            };
            plan.commands(&key, restore_deadline(&words)).map(owned).collect()
        } else {
            vec![words.into_iter().map(Into::into).collect()]
        };
        requests.iter_mut().try_for_each(|request| deadlines::suspend(request, true))?;
        let may_be_expiry = spec.is_some_and(Spec::may_stem_from_expiry);
        Ok(ReplayStep { action: ReplayAction::Write { db, requests, may_be_expiry }, unsupported })
    }
}

/// Returns whether a command writes only to a skipped key, and forgets the skipped keys that it deletes. Fails if it could
/// carry data between a skipped key and another one.
fn is_for_skipped_key(
    skipped: &mut SkippedKeys,
    db: u8,
    spec: &Spec,
    words: &[Vec<u8>],
) -> Result<bool, &'static str> {
    let arguments = words.get(1..).unwrap_or_default();
    if spec.is_flush() {
        skipped.flush(Some(db));
    } else if spec.only_deletes_keys() {
        arguments.iter().for_each(|key| skipped.remove(db, key));
    } else if arguments.iter().any(|word| skipped.has_name(word)) {
        let request = OwnedArgs::from_iter(words);
        let args = request.as_args();
        // The node will refuse an invalid command.
        let Ok(spec) = resolve(args) else { return Ok(false) };
        let keys = spec.keys.positions(args);
        let may_change_db = changes_database(spec);
        let is_skipped = |key| skipped.contains(db, key) || may_change_db && skipped.has_name(key);
        let has_skipped_key = keys.clone().any(|at| is_skipped(args.at(at)));
        if has_skipped_key && (may_change_db || keys.count() > 1) {
            return Err("it uses a skipped key; delete that at the source, and start again");
        }
        return Ok(has_skipped_key);
    }
    Ok(false)
}

/// Removes the option IDMP or IDMPAUTO from an XADD, and returns whether it had one.
fn remove_idempotent_id(words: &mut Vec<Vec<u8>>) -> bool {
    let mut at = 2;
    while let Some(option) = words.get(at).map(|it| it.to_ascii_uppercase()) {
        let has_operator = words.get(at + 1).is_some_and(|it| it == b"=" || it == b"~");
        let length = match &*option {
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"MAXLEN" | b"MINID" => 2 + usize::from(has_operator),
            b"LIMIT" | b"IDMPAUTO" => 2,
            b"IDMP" => 3,
            _ => return false,
        };
        if option.starts_with(b"IDMP") {
            words.drain(at..words.len().min(at + length));
            return true;
        }
        at += length;
    }
    false
}

/// Returns the deadline of a RESTORE in milliseconds since 1970.
fn restore_deadline(words: &[Vec<u8>]) -> Option<i64> {
    let millis: i64 = str::from_utf8(words.get(2)?).ok()?.parse().ok().filter(|it| *it > 0)?;
    let is_absolute = words.iter().skip(4).any(|word| word.eq_ignore_ascii_case(b"ABSTTL"));
    Some(if is_absolute { millis } else { millis.saturating_add_unsigned(clock::unix_millis()) })
}

/// Reads one command. It is empty for an empty line, and for an annotation such as `#TS:1700000000`.
///
/// # Errors
/// [`ErrorKind::UnexpectedEof`] if the input ends within the command, and [`ErrorKind::InvalidData`] if it is no command.
pub(crate) fn read_command(input: &mut Take<impl BufRead>) -> io::Result<Vec<Vec<u8>>> {
    let mut line = Vec::new();
    let mut words = Vec::new();
    for _ in 0..read_length(input, &mut line, b'*')? {
        let length = read_length(input, &mut line, b'$')?;
        // A damaged length must not make the rest of a file fill the memory.
        if length.saturating_add(2) > input.limit() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut word = Vec::with_capacity(length.min(LINE_BYTES_MAX) as usize);
        let mut end = [0; 2];
        input.take(length).read_to_end(&mut word)?;
        input.read_exact(&mut end)?;
        if end != *b"\r\n" {
            return Err(ErrorKind::InvalidData.into());
        }
        words.push(word);
    }
    Ok(words)
}

/// Reads a line that has `marker` and a number, into the buffer `line`.
fn read_length(input: &mut Take<impl BufRead>, line: &mut Vec<u8>, marker: u8) -> io::Result<u64> {
    line.clear();
    input.take(LINE_BYTES_MAX).read_until(b'\n', line)?;
    let has_ended = input.limit() == 0;
    let number = match &line[..] {
        [b'\n'] | [b'#', .., b'\n'] if marker == b'*' => Some(0),
        [b'#', ..] if marker == b'*' && has_ended => Some(0),
        [first, digits @ .., b'\r', b'\n'] if *first == marker => {
            str::from_utf8(digits).ok().and_then(|it| it.parse().ok())
        }
        [.., b'\n'] => None,
        [first, ..] if *first != marker || !has_ended => None,
        _ => return Err(ErrorKind::UnexpectedEof.into()),
    };
    number.ok_or_else(|| ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Vec<u8>>, ErrorKind> {
        read_command(&mut bytes.take(bytes.len() as u64)).map_err(|error| error.kind())
    }

    #[test]
    fn only_the_option_for_duplicates_is_removed_from_xadd() {
        for (line, expected) in [
            ("xadd s MINID = 1-0 idmp p 1 2-0 a b", "xadd s MINID = 1-0 2-0 a b"),
            ("xadd s KEEPREF IDMPAUTO p 2-0 a b", "xadd s KEEPREF 2-0 a b"),
            ("xadd idmp 2-0 idmp b", "xadd idmp 2-0 idmp b"),
        ] {
            let mut words = Vec::from_iter(line.split(' ').map(Vec::from));
            assert_eq!(remove_idempotent_id(&mut words), line != expected);
            assert_eq!(words.join(&b' '), expected.as_bytes());
        }
    }

    #[test]
    fn a_command_that_is_cut_anywhere_is_incomplete_and_other_bytes_are_invalid() {
        let whole = b"*2\r\n$3\r\nDEL\r\n$2\r\n\r\n\r\n";
        assert_eq!(read(whole), Ok(vec![b"DEL".to_vec(), b"\r\n".to_vec()]));
        for length in 0..whole.len() {
            assert_eq!(read(&whole[..length]), Err(ErrorKind::UnexpectedEof), "{length}");
        }
        for bytes in [&b"\0\0"[..], b"SET a b\r\n", b"*1\r\n+a", b"*1\r\n$1\r\nab\r\n", b"*-1\r\n"]
        {
            assert_eq!(read(bytes), Err(ErrorKind::InvalidData), "{}", bytes.escape_ascii());
        }
        assert_eq!(read(b"#TS:1\r\n"), Ok(Vec::new()));
    }
}
