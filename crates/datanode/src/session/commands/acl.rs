//! Enforces the permissions of a connection's user, also when they change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use annulet_commands::{
    AclFileAction, CommandTable, DenialContext, Flags, Spec, UnblockMode, User, with_permissions,
};
use annulet_net::task;
use annulet_resp::{Args, Error, OwnedArgs};

use crate::node::Node;
use crate::reconfiguration::settings::ConfigChange;
use crate::session::Connection;
use crate::session::batch::BatchFlow;
use crate::session::connection::state::Request;
use crate::state::acl;

/// The blocking command in which a client waits.
pub(crate) struct BlockedCall {
    pub(crate) spec: &'static Spec,
    pub(crate) args: OwnedArgs,
    /// The reply, once the user has lost the permission.
    pub(crate) denial: Option<Error>,
}

impl Connection {
    /// Dispatches the request of a client that has not authenticated, is restricted or has tracking on, and every request
    /// during a pause or while there is a monitor.
    #[inline(never)]
    pub(crate) fn dispatch_slow_path(
        &mut self,
        node: &Node,
        request: &Request<'_>,
        first_slot: Option<annulet_ring::Slot>,
    ) -> BatchFlow {
        let Request { spec, args, .. } = *request;
        if let Err(error) = self.authorize(spec, args) {
            self.has_fed_monitors = false;
            self.reject(Some(spec), &error);
            return BatchFlow::Continue;
        }
        if self.waits_for_unpause(node, request)
            || self.feed_monitors(node, request) == BatchFlow::Hold
        {
            return BatchFlow::Hold;
        }
        // A queued script gets the permissions at EXEC.
        let script =
            (spec.is_script() && self.queue.is_none() && self.session.user.is_restricted())
                .then(|| with_permissions(args, &self.session.user));
        let request = match &script {
            Some(script) => Request { args: script.as_args(), encoded: None, ..*request },
            None => *request,
        };
        let flow = self.dispatch_tracked(node, &request, first_slot);
        self.has_fed_monitors &= flow == BatchFlow::Hold;
        flow
    }

    /// Checks that the client may run a request now, and logs a denial.
    pub(crate) fn authorize(&mut self, spec: &'static Spec, args: Args<'_>) -> Result<(), Error> {
        if !self.session.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
            return Err(Error::NoAuth);
        }
        let Err(denial) = self.session.user.check(&CommandTable, spec, args) else { return Ok(()) };
        let context =
            if self.queue.is_some() { DenialContext::Transaction } else { DenialContext::TopLevel };
        let error = denial.error(&self.session.user, context);
        self.session.command = spec.name;
        self.shared.node.acl.log_denial(denial, context, &self.session);
        Err(error)
    }

    /// Returns whether users have changed since [`Self::refresh_user`].
    #[inline]
    pub(crate) fn is_user_stale(&self) -> bool {
        self.record.acl_generation.load(Ordering::Relaxed) != self.shared.node.acl.generation()
    }

    /// Adopts the present permissions of the connection's user. As in Redis, the connection is closed if the user is deleted or
    /// loses a subscribed channel, and stays open if it is disabled or its password changes.
    #[cold]
    pub(crate) fn refresh_user(&mut self) {
        // In this order, a concurrent change is seen now or leads to another call.
        let generation = self.shared.node.acl.generation();
        let users = self.shared.node.acl.users();
        let old = Arc::clone(&self.session.user);
        let was_outdated = self.session.authenticated
            && self
                .shared
                .node
                .acl
                .was_outdated(self.record.acl_generation.load(Ordering::Relaxed));
        let user = users
            .current(&old)
            .filter(|user| !was_outdated || **user == old || user.accepts_passwords_of(&old));
        match user {
            Some(user) if *user == old => {}
            Some(user) if self.may_keep_subscriptions(user) => {
                self.session.user = Arc::clone(user);
                self.recheck_queue_at_exec();
                if let Some(mut call) = self.shared.blocked_call.take() {
                    call.denial = call
                        .denial
                        .or_else(|| self.authorize(call.spec, call.args.as_args()).err());
                    if call.denial.is_some() {
                        self.record.unblock(Some(UnblockMode::WithError));
                    }
                    self.shared.blocked_call.replace(Some(call));
                }
            }
            _ => {
                self.session.user = Arc::new(User::new(old.name()));
                self.session.closing = true;
                self.end_subscriptions();
                self.record.close();
            }
        }
        self.update_record();
        // After the cancellation, which `Clients::has_applied_acl` looks for when it has seen this.
        self.record.acl_generation.store(generation, Ordering::Release);
    }
}

/// Carries out ACL SAVE, or returns the change that ACL LOAD makes.
pub(crate) async fn access_file(
    node: &Node,
    action: AclFileAction,
) -> Result<Option<ConfigChange>, Error> {
    let Some(path) = node.settings.initial.aclfile.clone() else {
        let text = "ERR This Redis instance is not configured to use an ACL file. Users are durable without one; start the node with --aclfile to use one";
        return Err(Error::Other(text.to_owned()));
    };
    let users = node.acl.users();
    let done = task::spawn_on_disk(move || match action {
        AclFileAction::Load => {
            acl::read_file(&users, &path).map(|it| Some(ConfigChange::of_users(&it)))
        }
        AclFileAction::Save => acl::write_file(&users, &path).map(|()| None),
    });
    done.await
        .map_err(|it| it.to_string())
        .flatten()
        .map_err(|reason| Error::Other(format!("ERR {reason}; no user was changed")))
}
