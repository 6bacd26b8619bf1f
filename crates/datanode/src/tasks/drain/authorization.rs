//! Decides who may use the drain port: a user who may run SHUTDOWN, or a caller who knows the cluster secret.

use std::sync::atomic::Ordering;

use annulet_commands::{CommandTable, User, Users};
use annulet_resp::OwnedArgs;

use crate::node::Node;

/// Returns whether a caller may drain the node. `credential` is the line that it has typed: the password of the user `default`, a user
/// name and a password with a space between them, or the cluster secret.
pub(super) fn allows(node: &Node, credential: Option<&str>) -> bool {
    let users = node.acl.users();
    // A node that is starting may not have given its own password to the cluster yet.
    let has_started =
        node.lifecycle.has_opened_ports.load(Ordering::Relaxed) && !node.lifecycle.is_loading();
    if is_open(&users) && (has_started || is_open(&node.acl.configured)) {
        return true;
    }
    let Some(line) = credential else { return false };
    let accepts = |name: &str, password: &str| {
        users.get(name.as_bytes()).is_some_and(|user| {
            !user.is_passwordless() && user.accepts(password.as_bytes()) && may_shut_down(user)
        })
    };
    node.network.secret.is(line.as_bytes())
        || accepts("default", line)
        || line.split_once(' ').is_some_and(|(name, password)| accepts(name, password))
}

/// Returns whether any client may stop a node without a password.
fn is_open(users: &Users) -> bool {
    users.default_user().needs_no_password() && may_shut_down(users.default_user())
}

fn may_shut_down(user: &User) -> bool {
    let request = OwnedArgs::from_iter(["SHUTDOWN"]);
    annulet_commands::resolve(request.as_args())
        .is_ok_and(|spec| user.check(&CommandTable, spec, request.as_args()).is_ok())
}
