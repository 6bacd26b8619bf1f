//! ACL GENPASS [bits]
//!
//! A random password in hexadecimal, of 256 bits by default.

use super::ACL_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|genpass",
    summary: "Returns a random password.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: ACL_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::subcommand_arguments("acl", args));
    }
    let bits = args.get(2).map_or(Some(256), parse_integer).ok_or(Error::NotAnInteger)?;
    if !(1..=4096).contains(&bits) {
        let text = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
        return Err(Error::other(text));
    }
    let digits = (bits as usize).div_ceil(4);
    let text: String =
        (0..digits.div_ceil(32)).map(|_| format!("{:032x}", cx.server.secure_random())).collect();
    reply.bulk(&text.as_bytes()[..digits]);
    Ok(())
}
