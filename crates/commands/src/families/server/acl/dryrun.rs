//! ACL DRYRUN username command [argument ...]
//!
//! Says whether a user may run a request, without running it.
//!
//! > ACL SETUSER alice +get ~cache:*
//! OK
//! > ACL DRYRUN alice GET cache:1
//! OK
//! > ACL DRYRUN alice GET salary
//! "User alice has no permissions to access the \'salary\' key"

use annulet_resp::OwnedArgs;

use super::ACL_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|dryrun",
    summary: "Checks whether a user may run a request.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(4),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN).and(Flags::SECRET_OPTIONS),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let not_found = |what, name| Error::Other(format!("ERR {what} '{}' not found", typed(name)));
    let users = cx.server.users();
    let user = users.get(args.at(2)).ok_or_else(|| not_found("User", args.at(2)))?;
    let request: OwnedArgs = args.iter().skip(3).collect();
    let spec = cx.dispatcher.resolve(request.as_args()).map_err(|error| match error {
        Error::WrongArity { .. } => error,
        _ => not_found("Command", args.at(3)),
    })?;
    match user.check(cx.dispatcher, spec, request.as_args()) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.bulk(denial.explain(user).as_bytes()),
    }
    Ok(())
}
