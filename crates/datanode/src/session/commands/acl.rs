//! Checks the permissions of a connection's user, and runs ACL LOAD and ACL SAVE.

use annulet_commands::{AclFileAction, CommandTable, DenialContext, Flags, Spec};
use annulet_net::task;
use annulet_resp::{Args, Error};

use crate::node::Node;
use crate::reconfiguration::credentials::CredentialsChange;
use crate::reconfiguration::settings::{ConfigChange, namenode_unreachable};
use crate::session::connection::Connection;
use crate::state::acl;

/// Checks that the client has authenticated, and that its ACL user may run the request. A denial is added to the ACL log, where
/// `context` says whether it happened inside a transaction.
pub(crate) fn authorize(
    connection: &mut Connection,
    context: DenialContext,
    spec: &'static Spec,
    args: Args<'_>,
) -> Result<(), Error> {
    if !connection.session.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
        return Err(Error::NoAuth);
    }
    let Err(denial) = connection.session.user.check(&CommandTable, spec, args) else {
        return Ok(());
    };
    let error = denial.error(&connection.session.user, context);
    connection.session.command = spec.name;
    connection.shared.node.acl.log_denial(denial, context, &connection.session);
    Err(error)
}

/// Reads or writes the ACL file, and returns the change that the caller has to apply. The change records the content of the file, so that
/// the next start does not take it for an edit. For ACL LOAD it also has the new users.
pub(crate) async fn access_file(node: &Node, action: AclFileAction) -> Result<ConfigChange, Error> {
    let Some(path) = node.settings.initial.aclfile.clone() else {
        let text = "ERR This Redis instance is not configured to use an ACL file. Users are durable without one; start the node with --aclfile to use one";
        return Err(Error::Other(text.to_owned()));
    };
    if !node.network.has_namenode() {
        return Err(namenode_unreachable(node));
    }
    let mut change = CredentialsChange::new(node);
    let users = node.acl.users();
    let done = task::spawn_on_disk(move || match action {
        AclFileAction::Load => acl::read_file(&path)
            .map(|file| (file.fingerprint(), Some(users.replaced_by(&file))))
            .map_err(file_error),
        AclFileAction::Save => {
            acl::write_file(&users, &path).map(|it| (it, None)).map_err(file_error)
        }
    });
    let (fingerprint, users) = done.await.map_err(file_error)??;
    change.insert(fingerprint);
    Ok(change.finish(users.as_ref()))
}

/// Returns the reply to an ACL LOAD or ACL SAVE that has failed.
fn file_error(reason: impl std::fmt::Display) -> Error {
    Error::Other(format!("ERR {reason}; no user was changed"))
}
