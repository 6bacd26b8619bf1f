//! Splits a `redis.conf` or a command line, and the files that it includes, into directives.

use std::path::{Path, PathBuf};

use annulet_commands::split_line;
use annulet_net::text_file::{self, TextKind};

use crate::config::ConfigSource;

/// How deep includes may be nested. This ends a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;

/// One line of a `redis.conf`, or one flag.
#[derive(Clone)]
pub(super) struct Directive {
    /// The file and the number of the line, as in `redis.conf:12`; `None` for a flag.
    location: Option<String>,
    /// The first word, in lower case and with `-` for `_`.
    pub(super) name: String,
    /// The other words, without their quotes. There is at least one.
    pub(super) arguments: Vec<String>,
}

impl Directive {
    /// Returns the only argument.
    pub(super) fn value(&self) -> Result<&str, String> {
        match &self.arguments[..] {
            [value] => Ok(value),
            _ => Err(self.error(
                "expected one value; put a value with spaces in quotes, and a comment on a line of its own",
            )),
        }
    }

    /// Parses the only argument.
    pub(super) fn parse<T, E: ToString>(
        &self,
        parser: impl Fn(&str) -> Result<T, E>,
    ) -> Result<T, String> {
        parser(self.value()?).map_err(|error| self.error(&error.to_string()))
    }

    /// Returns a message that names this line or flag. It shows no argument, which might be a password.
    pub(super) fn error(&self, reason: &str) -> String {
        self.source().error(&self.name, reason)
    }

    pub(super) fn source(&self) -> ConfigSource<'_> {
        self.location.as_deref().map_or(ConfigSource::Flags, ConfigSource::File)
    }
}

/// The content of a file, with that of each included file in the place of its `include`.
#[derive(Default)]
pub(super) struct ParsedFile {
    /// All directives other than `include` and `dir`.
    pub(super) directives: Vec<Directive>,
    /// The value of `dir`. Redis makes it the working directory at once, so later relative paths start there.
    pub(super) dir: Option<PathBuf>,
    /// The value of `--dir`.
    dir_flag: Option<PathBuf>,
}

impl ParsedFile {
    /// Parses the `content` of the file at `path`.
    pub(super) fn parse(
        path: &Path,
        content: &str,
        dir_flag: Option<&Path>,
    ) -> Result<Self, String> {
        let mut file = Self { dir_flag: dir_flag.map(Path::to_owned), ..Self::default() };
        file.append(path, content, 0)?;
        Ok(file)
    }

    /// Takes each flag, with its values, as a directive. `dir` is the directory that `--dir` or the `redis.conf` names.
    pub(super) fn of_flags(
        flags: impl Iterator<Item = (String, Vec<String>)>,
        dir: Option<&Path>,
    ) -> Result<Self, String> {
        let mut file = Self { dir_flag: dir.map(Path::to_owned), ..Self::default() };
        for (name, arguments) in flags {
            let directive = Directive { location: None, name, arguments };
            if directive.arguments.is_empty() {
                return Err(directive.error("expected a value"));
            }
            file.push(directive, 0)?;
        }
        Ok(file)
    }

    /// Finds a file that a setting names. Redis looks for it in `--dir`. If it is not there, `--dir` has moved only the data.
    pub(super) fn locate(&self, path: &str) -> PathBuf {
        let moved = self.dir_flag.as_ref().map(|dir| dir.join(path));
        moved.filter(|path| path.exists()).unwrap_or_else(|| self.resolve(path))
    }

    /// Returns `path` as seen from `dir`.
    fn resolve(&self, path: &str) -> PathBuf {
        self.dir.clone().unwrap_or_default().join(path)
    }

    /// Removes all directives with this name, and returns the last one, which is the one that counts.
    pub(super) fn take(&mut self, name: &str) -> Option<Directive> {
        self.directives.extract_if(.., |directive| directive.name == name).last()
    }

    fn append(&mut self, path: &Path, content: &str, depth: usize) -> Result<(), String> {
        for (number, line) in (1..).zip(content.lines()) {
            if line.trim_start().starts_with('#') {
                continue;
            }
            let location = format!("{}:{number}", path.display());
            let words =
                split_line(line.as_bytes()).ok_or(format!("{location}: unbalanced quotes"))?;
            let words: Result<Vec<_>, _> = words.into_iter().map(String::from_utf8).collect();
            let words = words.map_err(|_| format!("{location}: the line is not UTF-8"))?;
            let (name, arguments) = match &words[..] {
                [] => continue,
                // A word such as `requirepass=secret` must not appear in an error.
                [name, arguments @ ..] if arguments.is_empty() || name.contains(['=', ':']) => {
                    return Err(format!("{location}: expected a directive and its value"));
                }
                [name, arguments @ ..] => (name.to_ascii_lowercase().replace('_', "-"), arguments),
            };
            let location = Some(location);
            self.push(Directive { location, name, arguments: arguments.to_vec() }, depth)?;
        }
        Ok(())
    }

    fn push(&mut self, directive: Directive, depth: usize) -> Result<(), String> {
        match &*directive.name {
            "dir" if directive.value()?.is_empty() => {
                return Err(directive.error("the path is empty"));
            }
            "dir" => self.dir = Some(self.resolve(directive.value()?)),
            "include" => self.include(&directive, depth + 1)?,
            _ => self.directives.push(directive),
        }
        Ok(())
    }

    fn include(&mut self, directive: &Directive, depth: usize) -> Result<(), String> {
        if depth > INCLUDE_DEPTH_MAX {
            return Err(directive.error("the files include each other without end"));
        }
        let pattern = directive.value()?;
        let paths = if pattern.contains(['*', '?', '[']) {
            let options = glob::MatchOptions {
                require_literal_leading_dot: true,
                ..glob::MatchOptions::new()
            };
            let dir = glob::Pattern::escape(&self.resolve("").to_string_lossy());
            glob::glob_with(&Path::new(&dir).join(pattern).to_string_lossy(), options)
                .map_err(|error| directive.error(&error.to_string()))?
                .collect::<Result<_, _>>()
                .map_err(|error| directive.error(&error.to_string()))?
        } else {
            vec![self.resolve(pattern)]
        };
        for path in paths {
            let content = text_file::read(&path, TextKind::Settings).map_err(|error| {
                directive.error(&format!("cannot read {}: {error}", path.display()))
            })?;
            self.append(&path, &content, depth)?;
        }
        Ok(())
    }
}
