//! ACL CAT [category]
//!
//! The categories of commands, or the commands of one category.
//!
//! > ACL CAT hyperloglog
//! 1) "pfadd"
//! 2) "pfcount"
//! 3) "pfmerge"
//! > ACL CAT nosuch
//! (error) ERR Unknown category 'nosuch'

use super::ACL_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|cat",
    summary: "Lists the ACL categories, or the commands in one category.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: ACL_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let categories = SPEC.memberships().map(|(_, name)| name);
    let names: Vec<&str> = match args.get(2) {
        None => categories.to_vec(),
        Some(wanted) => {
            let category =
                categories.iter().find(|name| wanted.eq_ignore_ascii_case(name.as_bytes()));
            let category = category.ok_or_else(|| {
                let name = String::from_utf8_lossy(wanted);
                Error::Other(format!("ERR Unknown category '{name}'"))
            })?;
            let is_in = |spec: &&Spec| spec.categories().any(|name| name == *category);
            cx.dispatcher.specs().iter().copied().filter(is_in).map(|spec| spec.name).collect()
        }
    };
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(())
}
