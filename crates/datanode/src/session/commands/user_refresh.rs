//! Applies a change of the ACL users to a connection that is already open.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use annulet_commands::{DenialContext, UnblockMode, User};

use super::acl::authorize;
use super::subscriptions::Subscriber;
use super::transaction::TransactionState;
use crate::session::connection::Connection;

/// Returns whether the ACL users have changed since the last call of [`refresh_user`] for this connection.
#[inline]
pub(crate) fn is_user_stale(connection: &Connection) -> bool {
    connection.record.acl_generation.load(Ordering::Relaxed)
        != connection.shared.node.acl.generation()
}

/// Applies the current permissions of the connection's user. As in Redis, the connection is closed if the user was deleted or
/// may no longer use a subscribed channel. It stays open if the user was disabled or got another password.
#[cold]
pub(crate) fn refresh_user(
    connection: &mut Connection,
    subscriber: &mut Subscriber,
    transaction: &mut TransactionState,
) {
    // The generation is read before the users. A concurrent change is then either seen now, or leaves the stored generation
    // outdated, which causes another call.
    let generation = connection.shared.node.acl.generation();
    let users = connection.shared.node.acl.users();
    let old = Arc::clone(&connection.session.user);
    let was_outdated = connection.session.authenticated
        && connection
            .shared
            .node
            .acl
            .was_outdated(connection.record.acl_generation.load(Ordering::Relaxed));
    let user = users
        .current(&old)
        .filter(|user| !was_outdated || **user == old || user.accepts_passwords_of(&old));
    match user {
        Some(user) if *user == old => {}
        Some(user) if subscriber.is_allowed_for(user) => {
            connection.session.user = Arc::clone(user);
            transaction.recheck_at_exec();
            if let Some(mut call) = connection.shared.blocking.call.take() {
                call.denial = call.denial.or_else(|| {
                    authorize(connection, DenialContext::TopLevel, call.spec, call.args.as_args())
                        .err()
                });
                if call.denial.is_some() {
                    connection.record.unblock(Some(UnblockMode::WithError));
                }
                connection.shared.blocking.call.set(Some(call));
            }
        }
        _ => {
            connection.session.user = Arc::new(User::new(old.name()));
            connection.session.closing = true;
            subscriber.end(connection);
            connection.record.close();
        }
    }
    connection.update_record();
    // The generation is stored last, with release ordering. When `Clients::has_applied_acl` sees it, it therefore also sees the
    // cancellation of a blocking command above.
    connection.record.acl_generation.store(generation, Ordering::Release);
}
