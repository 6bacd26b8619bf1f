//! What a command file needs, in one line.

pub(crate) use annulet_catalogue::{Flags, Keys};
pub(crate) use annulet_resp::{Args, Error, Reply, parse_integer, parse_usize, typed};
pub(crate) use annulet_store::UnixMillis;

pub(crate) use crate::api::blocking::WakeCondition;
pub(crate) use crate::api::context::{
    CallMode, Context, Cost, OwnerCalls, SlotContext, successful,
};
pub(crate) use crate::api::dispatcher::Dispatcher;
pub(crate) use crate::api::events::{EventRule, MissRule};
pub(crate) use crate::api::expiry::Expiry;
pub(crate) use crate::api::extras::{Extras, SourceRule};
pub(crate) use crate::api::group::Group;
pub(crate) use crate::api::node_command::NodeCommand;
pub(crate) use crate::api::partial_result::PartialResult;
pub(crate) use crate::api::plans;
pub(crate) use crate::api::replay::DeadlineRule;
pub(crate) use crate::api::session::SessionContext;
pub(crate) use crate::api::spec::{
    Arity, BlockingSpec, MergePolicy, Outcome, Run, SlotSelection, Spec,
};
