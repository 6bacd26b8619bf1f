//! One user: flags, password hashes and selectors.

use std::sync::{Arc, LazyLock};

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::rule_error::{RuleError, RuleProblem};
use super::{DEFAULT_USER, Denial, DenialReason, Selector};
use crate::api::prelude::*;
use crate::api::spec::ChannelKind;

/// A user of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: String,
    /// Tells this user from a deleted one of the same name.
    pub(super) incarnation: u64,
    is_enabled: bool,
    is_passwordless: bool,
    /// Only listed: RESTORE always checks its payload.
    skips_sanitizing: bool,
    /// SHA-256, in hexadecimal.
    password_hashes: Vec<String>,
    pub(crate) root: Selector,
    pub(crate) selectors: Vec<Selector>,
    /// Derived from name and selectors: see [`Self::permissions`]. Empty if the user is unrestricted.
    permissions: String,
}

impl User {
    /// Creates a user that is disabled and has no permissions.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            incarnation: 0,
            is_enabled: false,
            is_passwordless: false,
            skips_sanitizing: false,
            password_hashes: Vec::new(),
            root: Selector::default(),
            selectors: Vec::new(),
            permissions: format!("{name}\t-@all"),
        }
    }

    /// Returns the user `default` of a new server, which needs no password and may do everything.
    pub(crate) fn initial_default() -> Arc<Self> {
        static USER: LazyLock<Arc<User>> = LazyLock::new(|| {
            let root = Selector::unrestricted();
            let permissions = String::new();
            Arc::new(User {
                is_enabled: true,
                is_passwordless: true,
                root,
                permissions,
                ..User::new(DEFAULT_USER)
            })
        });
        Arc::clone(&USER)
    }

    /// Returns the name, which has no white space.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether [`check`](Self::check) may fail.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        !self.permissions.is_empty()
    }

    /// Returns whether anyone can authenticate as this user: it is `on` and `nopass`.
    pub fn needs_no_password(&self) -> bool {
        self.is_enabled && self.is_passwordless
    }

    /// Returns whether the user may run all commands on all keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        self.permissions.is_empty()
    }

    /// Returns whether the user is `on`.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns whether the user is `nopass`.
    pub fn is_passwordless(&self) -> bool {
        self.is_passwordless
    }

    /// Returns the SHA-256 of each password, in hexadecimal.
    pub fn password_hashes(&self) -> &[String] {
        &self.password_hashes
    }

    /// Returns whether a client can authenticate as this user with `password`.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let hash = hash(password);
        let is_equal = |known: &String| known.as_bytes().ct_eq(hash.as_bytes()).into();
        self.is_enabled && (self.is_passwordless || self.password_hashes.iter().any(is_equal))
    }

    /// Returns whether this user accepts every password that `other` does.
    pub fn accepts_passwords_of(&self, other: &Self) -> bool {
        let has_all = other.password_hashes.iter().all(|it| self.password_hashes.contains(it));
        self.is_enabled && (self.is_passwordless || !other.is_passwordless && has_all)
    }

    /// Checks that the user may run a request whose number of arguments is right.
    pub fn check(&self, table: &dyn Dispatcher, spec: &Spec, args: Args<'_>) -> Result<(), Denial> {
        let Err(mut closest) = self.root.check(table, spec, args) else { return Ok(()) };
        for selector in &self.selectors {
            let Err(violation) = selector.check(table, spec, args) else { return Ok(()) };
            closest = closest.max(violation);
        }
        let is_command = closest.reason == DenialReason::Command;
        Err(Denial::new(
            closest.reason,
            if is_command { spec.name.as_bytes() } else { args.at(closest.position) },
        ))
    }

    /// Returns whether the user may keep a subscription.
    pub fn allows_channel(&self, kind: ChannelKind, channel: &[u8]) -> bool {
        self.selectors.iter().chain([&self.root]).any(|it| it.allows_channel(kind, channel))
    }

    /// Returns the user after rules as ACL SETUSER takes them. A selector may be spread over several.
    pub(super) fn with_rules<'a>(
        mut self,
        table: &dyn Dispatcher,
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, RuleError> {
        let error = |rule: &[u8], reason| RuleError {
            rule: String::from_utf8_lossy(rule).into_owned(),
            reason,
        };
        let mut words = rules.into_iter();
        let mut rules = Vec::new();
        while let Some(first) = words.next() {
            let mut rule = first.to_vec();
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                rule.push(b' ');
                rule.extend(
                    words.next().ok_or_else(|| error(first, RuleProblem::UnmatchedParenthesis))?,
                );
            }
            rules.push(rule);
        }
        for rule in rules {
            self.apply(table, &rule).map_err(|reason| error(&rule, reason))?;
        }
        self.permissions = match self.root == Selector::unrestricted() {
            true => String::new(),
            false => format!("{}\t{}", self.name, self.selector_rules().join("\t")),
        };
        Ok(self)
    }

    /// Replaces all passwords with one; `None` means `nopass`.
    pub(super) fn set_password(&mut self, password: Option<&[u8]>) {
        self.is_passwordless = password.is_none();
        self.password_hashes = Vec::from_iter(password.map(hash));
    }

    fn apply(&mut self, table: &dyn Dispatcher, rule: &[u8]) -> Result<(), RuleProblem> {
        let text = |bytes| std::str::from_utf8(bytes).map_err(|_| RuleProblem::NotUtf8);
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"nopass" => self.set_password(None),
            b"resetpass" => (self.is_passwordless, self.password_hashes) = (false, Vec::new()),
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = Self { incarnation: self.incarnation, ..Self::new(&self.name) },
            [b'>' | b'#', ..] => {
                let hash = hash_of_rule(rule)?;
                if !self.password_hashes.contains(&hash) {
                    self.password_hashes.push(hash);
                }
                self.is_passwordless = false;
            }
            [b'<' | b'!', ..] => {
                let hash = hash_of_rule(rule)?;
                let index = self.password_hashes.iter().position(|it| *it == hash);
                self.password_hashes.remove(index.ok_or(RuleProblem::UnknownPassword)?);
            }
            [b'(', .., b')'] => {
                let mut selector = Selector::default();
                let rules = text(&rule[1..rule.len() - 1])?;
                // Redis would unquote these, and an ACL file could not hold a pattern that ends the selector early.
                if rules.contains(['"', '\''])
                    || rules.split_ascii_whitespace().any(|it| it.ends_with(')'))
                {
                    return Err(RuleProblem::Syntax);
                }
                rules.split_ascii_whitespace().try_for_each(|rule| selector.apply(table, rule))?;
                self.selectors.push(selector);
            }
            _ => self.root.apply(table, text(rule)?)?,
        }
        Ok(())
    }

    /// Returns the flags as ACL GETUSER lists them.
    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.is_passwordless.then_some("nopass"));
        flags.push(if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        });
        flags
    }

    /// Returns the line of ACL LIST and of an ACL file.
    pub fn describe(&self) -> String {
        let hashes: String = self.password_hashes.iter().map(|it| format!(" #{it}")).collect();
        format!(
            "user {} {}{hashes} {}",
            self.name,
            self.flags().join(" "),
            self.selector_rules().join(" ")
        )
    }

    /// Returns the name and the rules of all selectors of a restricted user, separated by tabs.
    pub(super) fn permissions(&self) -> &str {
        &self.permissions
    }

    fn selector_rules(&self) -> Vec<String> {
        let selectors = self.selectors.iter().map(|it| format!("({})", it.rules().join(" ")));
        self.root.rules().into_iter().chain(selectors).collect()
    }
}

fn hash(password: &[u8]) -> String {
    let digest = Sha256::digest(password);
    digest.as_chunks().0.iter().map(|half| format!("{:032x}", u128::from_be_bytes(*half))).collect()
}

/// Returns the hash that a rule adds or removes.
fn hash_of_rule(rule: &[u8]) -> Result<String, RuleProblem> {
    match rule {
        [b'>' | b'<', password @ ..] => Ok(hash(password)),
        [_, hash @ ..]
            if hash.len() == 64
                && hash.iter().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) =>
        {
            Ok(String::from_utf8_lossy(hash).into_owned())
        }
        _ => Err(RuleProblem::InvalidHash),
    }
}
