//! Takes the permissions of a restricted user to the node that runs its script.
//!
//! They follow the name of the command after a tab: `evalsha\tNAME\tRULE...`. So no argument moves, and they stay with the request
//! when it is queued, forwarded or retried. No command has such a name, so a client cannot send one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_resp::OwnedArgs;

use super::User;
use crate::api::prelude::*;

/// The most users whose parsed permissions a thread keeps.
const CACHED_USERS_MAX: usize = 64;

thread_local! {
    /// Users by their encoded permissions, on which alone they depend.
    static PARSED: RefCell<BTreeMap<Vec<u8>, Rc<User>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Returns the request of a script with the permissions of a restricted user.
pub fn with_permissions(args: Args<'_>, user: &User) -> OwnedArgs {
    let name = [args.name(), b"\t", user.permissions().as_bytes()].concat();
    [&name[..]].into_iter().chain(args.iter().skip(1)).collect()
}

/// Returns the name of a request's command, without permissions.
pub fn command_name(args: Args<'_>) -> &[u8] {
    args.name().split(|&byte| byte == b'\t').next().unwrap_or_default()
}

/// Resolves a request that a node has checked or made. It may carry permissions, or be internal. Never for the request of a client.
#[inline]
pub fn resolve_checked(table: &dyn Dispatcher, args: Args<'_>) -> Result<&'static Spec, Error> {
    // Looking an internal command up among those of clients would format an error that nobody reads.
    if let Some(spec) = table.find_internal(args) {
        return Ok(spec);
    }
    table.resolve(args).or_else(|error| {
        let spec = table.find(command_name(args));
        spec.filter(|it| it.is_script() && it.arity.accepts(args.len())).ok_or(error)
    })
}

/// Returns the user of a script; `None` if it is unrestricted.
pub(crate) fn user_of(table: &dyn Dispatcher, args: Args<'_>) -> Result<Option<Rc<User>>, Error> {
    let Some(permissions) = args.name().get(command_name(args).len() + 1..) else {
        return Ok(None);
    };
    PARSED.with_borrow_mut(|parsed| {
        if !parsed.contains_key(permissions) {
            let mut words = permissions.split(|&byte| byte == b'\t');
            let user = User::new(&String::from_utf8_lossy(words.next().unwrap_or_default()))
                .with_rules(table, words)?;
            if parsed.len() >= CACHED_USERS_MAX {
                parsed.pop_first();
            }
            parsed.insert(permissions.to_vec(), Rc::new(user));
        }
        Ok(Some(Rc::clone(&parsed[permissions])))
    })
}
