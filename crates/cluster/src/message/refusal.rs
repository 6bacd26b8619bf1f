//! The codes with which the NameNode refuses a node.

use serde::{Deserialize, Serialize};

/// The reason for refusing a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The node belongs to another cluster.
    OtherCluster,
    /// The node speaks another version of the protocol.
    OtherProtocol,
    /// Another running process has this node id.
    IdTaken,
    /// This incarnation was declared dead; the node has to start over, empty, under a new one.
    DeclaredDead,
    /// The node lacks slots whose last copy is in the data directory that its id had before, or has diverged (R21).
    DataLoss,
    /// The NameNode cannot accept the node now. The node keeps serving, and registers again.
    TryAgain,
    /// The node's keys are not those of the cluster. The node keeps them, stops serving, and registers again.
    Suspended,
    /// The node has not proved to know the cluster secret.
    NoProof,
    /// The registration is not valid, for example an empty address or a weight of 0. Also stands for the codes of later releases.
    #[serde(other)]
    Invalid,
}
