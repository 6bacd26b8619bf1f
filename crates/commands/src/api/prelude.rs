//! What a command file needs, in one line.

pub(crate) use annulet_catalogue::{Flags, Keys, Merge};
pub(crate) use annulet_resp::{Args, Error, Reply, parse_integer, typed};
pub(crate) use annulet_store::UnixMillis;

pub(crate) use crate::api::blocking::Awaited;
pub(crate) use crate::api::context::{Context, SlotContext};
pub(crate) use crate::api::expiry::Expiry;
pub(crate) use crate::api::partial_result::Gather;
pub(crate) use crate::api::group::Group;
pub(crate) use crate::api::session::SessionContext;
pub(crate) use crate::api::spec::{Arity, Blocking, Outcome, Run, Spec};
