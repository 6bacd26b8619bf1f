//! Opens what a server has left on disk: an RDB file, an append-only file, or an append-only directory.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Take};
use std::ops::Range;
use std::path::{Path, PathBuf};

use annulet_commands::{Run, Transaction, find};

use super::manifest;
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, size};
use crate::transfer::StopRequest;
use crate::transfer::load::{PROGRESS_BYTES, RdbFile};
use crate::transfer::replay::read_command;

/// How the names of the files in an append-only directory end.
const PART_SUFFIXES: [&str; 3] = [".base.rdb", ".base.aof", ".incr.aof"];

/// The data of one server: a snapshot, the commands after it, or both.
pub(crate) struct RestoreSource {
    /// The path of the first file. The snapshot has the same name.
    pub(super) name: String,
    pub(crate) snapshot: Option<RdbFile>,
    /// The files that have commands, in their order.
    pub(super) command_files: Vec<CommandFile>,
    /// A line that reports writes that are not restored.
    pub(crate) caveat: Option<String>,
}

/// The commands in one file.
pub(super) struct CommandFile {
    pub(super) name: String,
    file: File,
    /// Their position in bytes. A server that still runs may append more.
    range: Range<u64>,
}

/// One pass over the commands of a file, which shows its progress.
pub(super) struct CommandPass<'a> {
    source: &'a CommandFile,
    input: Take<BufReader<&'a File>>,
    verb: &'static str,
    pub(super) progress: ProgressReporter,
    shown_bytes: u64,
}

fn cannot_read(name: impl Display, reason: impl Display) -> CliError {
    CliError::Failed(format!("cannot read {name}: {reason}"))
}

impl RestoreSource {
    /// Opens a file, a manifest, or the directory of a manifest, and finds where its complete commands end.
    ///
    /// # Errors
    /// When a file is missing, empty or damaged, or is only a part of an append-only directory.
    pub(crate) fn open(path: &Path, stop: &StopRequest) -> CliResult<Self> {
        let listed = listed_files(path)?;
        let is_alone = listed.is_none();
        // All files are opened first, because a rewrite in a running server deletes them.
        let mut files = Vec::new();
        for path in listed.unwrap_or_else(|| vec![path.to_owned()]) {
            let name = path.display().to_string();
            let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
            let (length, file) =
                opened.map_err(|error| CliError::Failed(format!("cannot open {name}: {error}")))?;
            files.push(CommandFile { name, file, range: 0..length });
        }
        // A failed copy must not pass for a server without keys. Redis never leaves an empty RDB file.
        let is_empty = |file: &CommandFile| file.range.is_empty();
        if is_empty(&files[0]) && (files[0].name.ends_with(".rdb") || files.iter().all(is_empty)) {
            return Err(files[0]
                .failed("it is empty; copy it again, or leave it out if its server has no keys"));
        }
        let has_aof_name = path.extension().is_some_and(|it| it == "aof");
        let is_aof = has_aof_name || !is_alone;
        let name = files[0].name.clone();
        let mut snapshot = files[0].snapshot(is_aof)?;
        let mut is_base = false;
        if let Some(snapshot) = &mut snapshot {
            let fields = snapshot.aux_fields()?;
            // Redis 7 has renamed the field.
            let is_set = |name: &str| fields.get(name).is_some_and(|value| value == "1");
            is_base = is_set("aof-base");
            snapshot.has_later_writes = is_aof || is_base || is_set("aof-preamble");
            files[0].range.start = match snapshot.has_later_writes {
                true => snapshot.length(stop)?,
                false => files[0].range.end,
            };
        }
        if is_base && !is_aof && files[0].range.is_empty() {
            return Err(only_a_part(path, None));
        }
        let mut torn_tail = None;
        let last = files.len() - 1;
        for (index, file) in files.iter_mut().enumerate() {
            let end = file.end_of_complete_commands(stop)?;
            if end < file.range.end && index < last {
                let reason =
                    format!("it ends within a write (at byte {end}), and more files follow");
                return Err(file.failed(reason));
            } else if end < file.range.end {
                torn_tail = Some(format!(
                    "{} ends within a command or a transaction, as after a crash; its last {} are left out, as Redis does",
                    file.name,
                    size(file.range.end - end)
                ));
            }
            file.range.end = end;
        }
        files.retain(|file| !file.range.is_empty());
        if let Some(snapshot) = &mut snapshot {
            snapshot.has_later_writes = !files.is_empty() || torn_tail.is_some();
        }
        let caveat = torn_tail.or_else(|| append_only_warning(path).filter(|_| !is_aof));
        Ok(Self { name, snapshot, command_files: files, caveat })
    }

    /// Returns whether there is more than a snapshot.
    pub(crate) fn has_commands(&self) -> bool {
        !self.command_files.is_empty()
    }
}

/// Returns the files of a manifest or of its directory, or `None` if the path is a file that stands alone.
fn listed_files(path: &Path) -> CliResult<Option<Vec<PathBuf>>> {
    let read = |path: &Path| manifest::read(path).map_err(|it| cannot_read(path.display(), it));
    if path.is_dir() {
        let found = manifest::find(path).map_err(|error| cannot_read(path.display(), error))?;
        let reason = match &found[..] {
            [only] => return read(only).map(Some),
            [] => "it has no manifest; name an RDB file, or the append-only directory, which is usually called appendonlydir".to_owned(),
            [first, ..] => format!("it has several manifests; name one, such as {}", first.display()),
        };
        return Err(cannot_read(path.display(), reason));
    }
    if manifest::is_manifest(path) {
        return read(path).map(Some);
    }
    // A link may lead into the directory. A file that does not exist is reported when it is opened.
    let Ok(real) = path.canonicalize() else { return Ok(None) };
    let directory = real.parent().unwrap_or(&real);
    let manifests = manifest::find(directory).unwrap_or_default();
    if manifests.iter().any(|it| manifest::read(it).is_ok_and(|files| files.contains(&real))) {
        return Err(only_a_part(path, Some(directory)));
    }
    if PART_SUFFIXES.iter().any(|suffix| real.to_string_lossy().ends_with(suffix)) {
        return Err(only_a_part(path, (!manifests.is_empty()).then_some(directory)));
    }
    Ok(None)
}

/// Returns a warning if append-only data lies beside an RDB file. Their times do not tell which is newer, because a copy changes them.
fn append_only_warning(path: &Path) -> Option<String> {
    let beside = ["appendonlydir", "appendonly.aof"].map(|name| path.with_file_name(name));
    let found = beside.into_iter().find(|it| it.exists())?;
    Some(format!(
        "warning: {} may have later writes than {}; if Redis ran with appendonly yes, restore that instead",
        found.display(),
        path.display()
    ))
}

/// Returns the error for one file of an append-only directory.
fn only_a_part(path: &Path, directory: Option<&Path>) -> CliError {
    let whole = directory.map_or(
        "the whole directory with its manifest, which is usually called appendonlydir".to_owned(),
        |directory| format!("the directory {}", directory.display()),
    );
    CliError::Failed(format!(
        "{} is only a part of an append-only directory, and lacks the writes in its other files, so nothing was changed; restore {whole}",
        path.display()
    ))
}

impl CommandFile {
    pub(super) fn failed(&self, reason: impl Display) -> CliError {
        cannot_read(&self.name, reason)
    }

    /// Returns the file as an RDB file, unless it begins as commands do. An empty append-only file has no snapshot either.
    fn snapshot(&self, is_aof: bool) -> CliResult<Option<RdbFile>> {
        let mut start = Vec::new();
        (&self.file).take(1).read_to_end(&mut start).map_err(|error| self.failed(error))?;
        if matches!(start[..], [b'*' | b'#']) || start.is_empty() && is_aof {
            return Ok(None);
        }
        // The copy shares the position of the file, so each pass begins with a seek.
        let file = self.file.try_clone().map_err(|error| self.failed(error))?;
        Ok(Some(RdbFile { name: self.name.clone(), file, has_later_writes: false }))
    }

    /// Begins to read the commands. `verb` is shown with the progress.
    pub(super) fn pass(&self, verb: &'static str) -> CliResult<CommandPass<'_>> {
        let Range { start, end } = self.range;
        (&self.file).seek(SeekFrom::Start(start)).map_err(|error| self.failed(error))?;
        let input = BufReader::with_capacity(64 * 1024, &self.file).take(end.saturating_sub(start));
        let progress = ProgressReporter::new();
        Ok(CommandPass { source: self, input, verb, progress, shown_bytes: start })
    }

    /// Returns the end of the last command that is complete and not part of an unfinished transaction.
    fn end_of_complete_commands(&self, stop: &StopRequest) -> CliResult<u64> {
        let mut pass = self.pass("reading")?;
        let mut end = pass.position();
        let mut is_in_transaction = false;
        loop {
            stop.check()?;
            let start = pass.position();
            let damaged = || {
                self.failed(format!(
                    "the append-only file is damaged at byte {start}; redis-check-aof --fix can cut a copy of it there"
                ))
            };
            let words = match pass.read() {
                Ok(words) => words,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(end),
                Err(error) if error.kind() == ErrorKind::InvalidData => return Err(damaged()),
                Err(error) => return Err(self.failed(error)),
            };
            if let Some(Run::Transaction(step)) = words.first().and_then(|it| Some(find(it)?.run)) {
                is_in_transaction = match step {
                    Transaction::Multi => true,
                    Transaction::Exec => false,
                    Transaction::Discard | Transaction::Watch | Transaction::Unwatch => {
                        return Err(damaged());
                    }
                };
            }
            if !is_in_transaction {
                end = pass.position();
            }
        }
    }
}

impl CommandPass<'_> {
    /// Returns the next command, or `None` after the last one.
    pub(super) fn next(&mut self, stop: &StopRequest) -> CliResult<Option<Vec<Vec<u8>>>> {
        stop.check()?;
        let command = (self.input.limit() > 0).then(|| self.read());
        command.transpose().map_err(|error| self.source.failed(error))
    }

    fn position(&self) -> u64 {
        self.source.range.end - self.input.limit()
    }

    fn read(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let done = self.position();
        let total = self.source.range.end;
        if done >= self.shown_bytes + PROGRESS_BYTES {
            self.shown_bytes = done;
            let text =
                format!("{} {}: {} of {}", self.verb, self.source.name, size(done), size(total));
            self.progress.show(done, total, &text);
        }
        read_command(&mut self.input)
    }
}
