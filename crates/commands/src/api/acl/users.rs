//! All users, as an ACL file and as the text that the NameNode stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::rule_error::RuleProblem;
use super::{User, is_separator};
use crate::api::prelude::*;

/// The user of new connections, and of AUTH with one argument. It always exists.
pub const DEFAULT_USER: &str = "default";
/// The longest description of a user in bytes. Each script of the user takes it along.
const USER_BYTES_MAX: usize = 32 * 1024;

/// Why a user cannot be created or changed. The message quotes no rule, which could be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum UserError {
    #[error("A line must begin with 'user' and a name")]
    NotUserLine,
    #[error("Usernames can't contain spaces or null characters")]
    SeparatorInName,
    #[error("Usernames must be UTF-8 and not empty")]
    InvalidName,
    #[error("Duplicate user '{0}' found")]
    Duplicate(String),
    #[error("{0}")]
    InvalidRule(RuleProblem),
    #[error("The rules of a user may take at most {USER_BYTES_MAX} bytes; use broader patterns")]
    TooLarge,
}

impl From<UserError> for Error {
    fn from(error: UserError) -> Self {
        Self::Other(format!("ERR {error}"))
    }
}

/// An invalid line of an ACL file. The message is `LINE: REASON`, and quotes no rule, which could be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{number}: {reason}")]
pub struct AclLineError {
    number: usize,
    reason: UserError,
}

/// The users at one moment.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: BTreeMap<String, Arc<User>>,
    /// Whether `default` is part of the stored text. Otherwise it follows the settings of each node.
    is_default_stored: bool,
    /// The version of the stored text from which these users stem; 0 if the cluster has none.
    pub version: u64,
}

impl Users {
    /// Creates only the user `default`, with the password of the setting `requirepass`.
    pub fn new(password: Option<&[u8]>) -> Self {
        let by_name = BTreeMap::from([(DEFAULT_USER.to_owned(), User::initial_default())]);
        let users = Self { by_name, is_default_stored: false, version: 0 };
        Self { is_default_stored: false, ..users.with_default_password(password) }
    }

    /// Returns the user with this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    /// Returns the user `default`.
    pub fn default_user(&self) -> &Arc<User> {
        &self.by_name[DEFAULT_USER]
    }

    /// Returns the present state of a user from an earlier snapshot; `None` if it was deleted, even if its name is in use again.
    pub fn current(&self, user: &User) -> Option<&Arc<User>> {
        self.by_name.get(user.name()).filter(|it| it.incarnation == user.incarnation)
    }

    /// Returns all users, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Returns the users that the cluster stores: all but a `default` that was never changed.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<User>> {
        self.iter().filter(|user| self.is_default_stored || user.name() != DEFAULT_USER)
    }

    /// Returns whether `default` is among the [stored](Self::stored) users.
    pub fn is_default_stored(&self) -> bool {
        self.is_default_stored
    }

    /// Returns these users with `default` among the [stored](Self::stored) ones, as they are read from a file of ACL SAVE.
    #[must_use]
    pub fn with_stored_default(&self) -> Self {
        Self { is_default_stored: true, ..self.clone() }
    }

    /// Returns these users without `default` among the [stored](Self::stored) ones, as if their file had no line for it.
    #[must_use]
    pub fn without_stored_default(&self) -> Self {
        Self { is_default_stored: false, ..self.clone() }
    }

    /// Returns a digest of the [stored](Self::stored) users. The comments and the order of the lines in their file do not count.
    pub fn fingerprint(&self) -> u64 {
        let lines: String = self.stored().map(|user| user.describe() + "\n").collect();
        Sha256::digest(lines).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// Returns the [stored](Self::stored) users of `file`, which replace these. If `default` is not among them, it stays as it is.
    #[must_use]
    pub fn replaced_by(&self, file: &Self) -> Self {
        let by_name = BTreeMap::from([(DEFAULT_USER.to_owned(), Arc::clone(self.default_user()))]);
        let mut users = Self { by_name, ..*self };
        for user in file.stored() {
            let mut user = User::clone(user);
            user.incarnation = self.incarnation_of(user.name().as_bytes());
            users.insert(user.into());
        }
        users
    }

    /// Returns the users after `CONFIG SET requirepass`; `None` removes the password.
    #[must_use]
    pub fn with_default_password(&self, password: Option<&[u8]>) -> Self {
        let mut users = self.clone();
        let mut user = User::clone(self.default_user());
        user.set_password(password);
        users.insert(user.into());
        users
    }

    /// Creates or changes a user. After an error nothing has changed.
    pub(crate) fn set_user(
        &mut self,
        table: &dyn Dispatcher,
        name: &[u8],
        rules: &[&[u8]],
    ) -> Outcome {
        // Checked first, too, because the time for the rules grows with the square of their number.
        check_size(rules.iter().map(|rule| rule.len() + 1).sum())?;
        let user = match self.get(name) {
            Some(user) => User::clone(user),
            None => self.blank_user(name)?,
        };
        let user = user.with_rules(table, rules.iter().copied())?;
        check_size(user.describe().len())?;
        self.insert(user.into());
        Ok(())
    }

    /// Deletes a user other than `default`. Returns whether it existed.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        std::str::from_utf8(name)
            .is_ok_and(|name| name != DEFAULT_USER && self.by_name.remove(name).is_some())
    }

    /// Returns the users of an ACL file. If it has no line for `default`, that user is the one of a new server, and is not stored.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse_file(table: &dyn Dispatcher, text: &[u8]) -> Result<Self, AclLineError> {
        let mut users = Self { by_name: BTreeMap::new(), is_default_stored: false, version: 0 };
        for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
            if matches!(line.trim_ascii(), [] | [b'#', ..]) {
                continue;
            }
            let user =
                users.parse_line(table, line).map_err(|reason| AclLineError { number, reason })?;
            if users.by_name.contains_key(user.name()) {
                let reason = UserError::Duplicate(user.name().to_owned());
                return Err(AclLineError { number, reason });
            }
            users.insert(user.into());
        }
        users.by_name.entry(DEFAULT_USER.to_owned()).or_insert_with(User::initial_default);
        Ok(users)
    }

    /// Returns the text that the NameNode stores: for each user its incarnation and its line of an ACL file.
    pub fn encode(&self) -> String {
        self.stored().map(|user| format!("{} {}\n", user.incarnation, user.describe())).collect()
    }

    /// Decodes the stored text, and shares the unchanged users with `self`. `default` counts if the text lacks that user. A user
    /// whose rules this release does not know is disabled and has no permissions.
    #[must_use]
    pub fn decode(&self, table: &dyn Dispatcher, text: &str, default: &Arc<User>) -> Self {
        let by_name = BTreeMap::from([(DEFAULT_USER.to_owned(), Arc::clone(default))]);
        let mut users = Self { by_name, is_default_stored: false, version: self.version };
        for (incarnation, line) in text.lines().filter_map(|line| line.split_once(' ')) {
            let incarnation = incarnation.parse().unwrap_or(0);
            let name = line.split(' ').nth(1).unwrap_or_default();
            let unchanged = self
                .by_name
                .get(name)
                .filter(|it| it.incarnation == incarnation && it.describe() == line);
            users.insert(unchanged.cloned().unwrap_or_else(|| {
                let mut user =
                    self.parse_line(table, line.as_bytes()).unwrap_or_else(|_| User::new(name));
                user.incarnation = incarnation;
                user.into()
            }));
        }
        users
    }

    fn parse_line(&self, table: &dyn Dispatcher, line: &[u8]) -> Result<User, UserError> {
        check_size(line.len())?;
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        let (Some(b"user"), Some(name)) = (words.next(), words.next()) else {
            return Err(UserError::NotUserLine);
        };
        let user = self
            .blank_user(name)?
            .with_rules(table, words)
            .map_err(|error| UserError::InvalidRule(error.reason))?;
        check_size(user.describe().len()).map(|()| user)
    }

    /// Returns a user without permissions. It continues the one that has this name, if there is one.
    fn blank_user(&self, name: &[u8]) -> Result<User, UserError> {
        if name.iter().copied().any(is_separator) {
            return Err(UserError::SeparatorInName);
        }
        let text = std::str::from_utf8(name).ok().filter(|it| !it.is_empty());
        let mut user = User::new(text.ok_or(UserError::InvalidName)?);
        user.incarnation = self.incarnation_of(name);
        Ok(user)
    }

    /// Returns the incarnation of the user with this name, or the one that a new user gets.
    fn incarnation_of(&self, name: &[u8]) -> u64 {
        // A deletion raises the version, so no earlier user of this name had it.
        self.get(name).map_or(self.version, |it| it.incarnation)
    }

    fn insert(&mut self, user: Arc<User>) {
        self.is_default_stored |= user.name() == DEFAULT_USER;
        self.by_name.insert(user.name().to_owned(), user);
    }
}

fn check_size(bytes: usize) -> Result<(), UserError> {
    match bytes {
        ..=USER_BYTES_MAX => Ok(()),
        _ => Err(UserError::TooLarge),
    }
}
