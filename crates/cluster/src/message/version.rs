//! The version of the protocol between nodes, and its check. The rules for changes are in docs/internals/namenode.md#versions.

use serde::Deserialize;

/// Version of the control messages and of the frames between DataNodes. All processes of a cluster speak the same one.
pub const PROTOCOL_VERSION: u32 = 32;

/// The release of this program.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// What an operator has to do if two processes speak different versions.
pub const UPGRADE_STEPS: &str = "stop all processes of the cluster, and start them all with the newer release, as \"Upgrade steps\" in its changelog says";

/// The fields that REGISTER has in every version of the protocol.
#[derive(Deserialize)]
struct NodeVersion {
    protocol: u32,
    release: String,
}

/// The error for a node that speaks another version of the protocol than the NameNode.
#[derive(Debug, thiserror::Error)]
#[error(
    "incompatible release: the node runs {release} with protocol {protocol}, and the NameNode {RELEASE} with protocol {PROTOCOL_VERSION}; {UPGRADE_STEPS}"
)]
pub struct IncompatibleRelease {
    release: String,
    protocol: u32,
}

/// Checks the protocol version in the body of a REGISTER. The rest of the body is not read, since another version may give it any shape.
///
/// # Errors
/// When the body names another version. A body without a version passes this check, and fails when it is decoded.
pub fn check_protocol(registration: &[u8]) -> Result<(), IncompatibleRelease> {
    let Ok(NodeVersion { protocol, release }) = serde_json::from_slice(registration) else {
        return Ok(());
    };
    if protocol == PROTOCOL_VERSION {
        return Ok(());
    }
    // The caller may not have authenticated, and this text is logged.
    let release = release.chars().filter(char::is_ascii_graphic).take(32).collect();
    Err(IncompatibleRelease { release, protocol })
}
