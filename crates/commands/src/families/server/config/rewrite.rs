//! CONFIG REWRITE
//!
//! Refused: annulet does not change its configuration file.
//!
//! > CONFIG REWRITE
//! (error) ERR The server is running without a config file

use super::CONFIG_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "config|rewrite",
    summary: "Refused: annulet does not change its configuration file.",
    since: "2.8.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: CONFIG_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, _reply: &mut Reply<'_>) -> Outcome {
    Err(Error::NoConfigFile)
}
