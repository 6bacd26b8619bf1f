//! Decides whether a client of the NameNode is an administrator, a user who may watch the topology, or an anonymous reader.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_net::secret;
use annulet_resp::Error;

use super::{Session, SessionAction};
use crate::command::Credentials;

/// Number of wrong secrets that are answered at once. Each further one is answered after [`WRONG_SECRET_DELAY`].
const QUICK_TRIES_MAX: u32 = 3;
const WRONG_SECRET_DELAY: Duration = Duration::from_secs(1);
/// Number of wrong secrets after which a connection is closed.
const TRIES_MAX: u32 = 5;

impl Session {
    /// Returns whether the client has the cluster secret, is a user who may watch, or needs no credential to read.
    pub(super) fn is_authenticated(&self) -> bool {
        self.handshake.is_authenticated() || self.watching_user.is_some() || self.is_anonymous
    }

    /// Returns whether the client has lost its access: its user may no longer watch, or it is anonymous and the cluster has got a password.
    pub(super) fn is_revoked(&self) -> bool {
        match &self.watching_user {
            Some(user) => self.watcher_hashes(user).is_empty(),
            None => self.is_anonymous && !self.shared.allows_anonymous_reads(),
        }
    }

    /// Returns the password hashes with which a user may watch. A stand-by knows none.
    fn watcher_hashes(&self, user: &[u8]) -> Vec<String> {
        self.shared.leader().map(|it| it.publisher.watcher_hashes(user)).unwrap_or_default()
    }

    pub(super) async fn authenticate(
        &mut self,
        Credentials { user, password }: Credentials,
    ) -> Result<(), Error> {
        if user == b"default" && self.handshake.try_password(&password).is_ok() {
            (self.watching_user, self.is_anonymous) = (None, false);
            return Ok(());
        }
        if self.watcher_hashes(&user).iter().any(|hash| secret::is_hash_of(hash, &password)) {
            // The last tenth of `maxclients` is for administrators.
            if self.shared.authenticated.load(Relaxed) >= self.shared.authenticated_max * 9 / 10 {
                return Err(Error::TooManyClients);
            }
            (self.watching_user, self.is_anonymous) = (Some(user), false);
            return Ok(());
        }
        if user != b"default" && self.shared.leader().is_none() {
            return Err(self.shared.not_leader_error());
        }
        self.log_refusal(
            "cluster secret mismatch, and no user with this password may run CLUSTER SLOTS",
        );
        self.wrong_tries += 1;
        if self.wrong_tries > QUICK_TRIES_MAX {
            tokio::time::sleep(WRONG_SECRET_DELAY).await;
        }
        Err(Error::WrongPassword)
    }

    /// Replies to a wrong secret, and closes the connection after too many of them.
    pub(super) fn refuse(&mut self, error: &Error) -> SessionAction {
        self.reply().error(error);
        if self.wrong_tries < TRIES_MAX { SessionAction::Continue } else { SessionAction::Close }
    }
}
