//! The members in a configuration: all of them, or a delta.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::MemberInfo;

/// What a [`Config`](super::Config) says about the members. In JSON, all members are an array, and a delta is an object.
/// The two shapes differ so that the logs of earlier releases, which have only arrays, are still read correctly.
///
/// A delta has the whole new state of each member that it names. So deltas may be applied a second time, as long as all later
/// ones follow in their order. A DataNode does that when its log begins before its snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum MemberUpdate {
    /// All members. They replace the known ones.
    All(Vec<MemberInfo>),
    /// The difference to the previous version. No id is in both lists.
    Delta {
        /// The members that have joined or changed. Each replaces the known member with its id.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changed: Vec<MemberInfo>,
        /// The ids of the members that have left.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        departed: Vec<NodeId>,
    },
}

impl MemberUpdate {
    /// The delta of a version in which no member has changed.
    pub const UNCHANGED: Self = Self::Delta { changed: Vec::new(), departed: Vec::new() };

    /// Returns the members after this update, sorted by id. `known` are the members before it, sorted by id.
    pub(crate) fn apply(&self, known: &Arc<[MemberInfo]>) -> Arc<[MemberInfo]> {
        let (kept, changed, departed): (&[_], _, &[_]) = match self {
            _ if *self == Self::UNCHANGED => return Arc::clone(known),
            Self::All(members) => (&[], members, &[]),
            Self::Delta { changed, departed } => (known, changed, departed),
        };
        let mut members = BTreeMap::new();
        members.extend(kept.iter().chain(changed).map(|member| (&member.node.id, member)));
        for id in departed {
            members.remove(id);
        }
        members.into_values().cloned().collect()
    }
}
