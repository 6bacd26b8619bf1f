//! The errors of the rules that ACL SETUSER and ACL files take.

use annulet_resp::Error;

/// A rule that cannot be applied. It may contain a password.
#[derive(Debug)]
pub(crate) struct RuleError {
    pub(super) rule: String,
    pub(super) reason: RuleProblem,
}

/// Why a rule cannot be applied. The messages are worded as in Redis, and never quote the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum RuleProblem {
    #[error("Syntax error")]
    Syntax,
    #[error("Unmatched parenthesis in acl selector")]
    UnmatchedParenthesis,
    #[error("A rule must be UTF-8; in a pattern, ? matches any byte")]
    NotUtf8,
    #[error("The password you are trying to remove from the user does not exist")]
    UnknownPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    InvalidHash,
    #[error("Unknown command or category name in ACL")]
    UnknownName,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    PatternAfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    PatternAfterAllChannels,
    #[error("The pattern is too complex")]
    ComplexPattern,
    #[error(
        "Limiting a user to some databases is not supported. Use 'alldbs', and separate the users by key patterns"
    )]
    SomeDatabases,
}

impl From<RuleError> for Error {
    fn from(RuleError { rule, reason }: RuleError) -> Self {
        Self::Other(match reason {
            RuleProblem::UnmatchedParenthesis => format!("ERR {reason} starting at '{rule}'."),
            _ => format!("ERR Error in ACL SETUSER modifier '{rule}': {reason}"),
        })
    }
}
