//! Access control lists: users, their passwords and their permissions (docs/internals/configuration.md#users).
//!
//! [`Users`] is an immutable snapshot, which a change replaces. A [`User`] may run a request if one of its selectors allows the
//! command with all of its keys and channels. The client's node checks that. The commands of a script are checked where it runs,
//! so its request carries the permissions: see [`script_user`].

mod log;
mod rule_error;
pub(crate) mod script_user;
mod selector;
mod user;
mod users;

use annulet_resp::Error;

pub use self::log::{AclLog, DenialContext};
pub(crate) use self::selector::{COMMANDS_MAX, Selector};
pub use self::user::User;
pub use self::users::{AclLineError, DEFAULT_USER, Users};

/// The longest name of a key, a channel or a user that a [`Denial`] keeps, in bytes.
const OBJECT_BYTES_MAX: usize = 255;

/// Why a request is refused. Among the selectors of a user, the greatest reason is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    /// The user may not run the command.
    Command,
    /// The user may not access a key in this way.
    Key,
    /// The user may not access a channel.
    Channel,
    /// SORT has BY or GET, and the user may not read all keys.
    SortOption,
    /// The password is wrong, or the user is unknown or disabled.
    Auth,
}

impl DenialReason {
    /// All reasons, each at the index of its discriminant.
    pub const ALL: [Self; 5] =
        [Self::Command, Self::Key, Self::Channel, Self::SortOption, Self::Auth];
}

/// A refused request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// What the user lacks.
    pub reason: DenialReason,
    /// The name of the command, key, channel or option; at most 255 bytes of it.
    pub object: Vec<u8>,
}

impl Denial {
    pub(crate) fn new(reason: DenialReason, object: &[u8]) -> Self {
        Self { reason, object: object[..object.len().min(OBJECT_BYTES_MAX)].to_vec() }
    }

    /// Returns the reply to a refused request of `user`.
    pub fn error(&self, user: &User, context: DenialContext) -> Error {
        let text = match self.reason {
            DenialReason::Auth => return Error::WrongPassword,
            DenialReason::SortOption => return Error::Other(format!("ERR {}", self.explain(user))),
            DenialReason::Command => self.explain(user),
            DenialReason::Key => "No permissions to access a key".to_owned(),
            DenialReason::Channel => "No permissions to access a channel".to_owned(),
        };
        let prefix =
            if context == DenialContext::Script { "ERR ACL failure in script:" } else { "NOPERM" };
        Error::Other(format!("{prefix} {text}"))
    }

    /// Returns the reply, within that of EXEC, to a command that was allowed when it was queued.
    pub fn exec_error(&self) -> Error {
        let action = match self.reason {
            DenialReason::Command | DenialReason::Auth => "execute the command or subcommand",
            DenialReason::Key | DenialReason::SortOption => "touch the specified keys",
            DenialReason::Channel => "access one of the channels used as arguments",
        };
        Error::Other(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to {action}"
        ))
    }

    /// Returns the reason with the name of the object, as ACL DRYRUN shows it.
    pub(crate) fn explain(&self, user: &User) -> String {
        let object = String::from_utf8_lossy(&self.object);
        let (verb, noun) = match self.reason {
            DenialReason::Command | DenialReason::Auth => ("run", "command"),
            DenialReason::Key => ("access", "key"),
            DenialReason::Channel => ("access", "channel"),
            DenialReason::SortOption => {
                return format!(
                    "{} option of SORT denied due to insufficient ACL permissions.",
                    object.to_ascii_uppercase()
                );
            }
        };
        format!("User {} has no permissions to {verb} the '{object}' {noun}", user.name())
    }
}

/// Returns whether a byte separates rules, so that no name and no pattern may contain it.
fn is_separator(byte: u8) -> bool {
    matches!(byte, 0 | b'\t'..=b'\r' | b' ')
}
