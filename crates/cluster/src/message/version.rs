//! The version of the protocol between nodes, and its check. The rules for changes are in docs/decisions/0067.

use serde::Deserialize;

/// Version of the control messages and of the frames between DataNodes. All processes of a cluster speak the same one.
pub const PROTOCOL_VERSION: u32 = 20;

/// The release of this program.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The fields that REGISTER has in every version of the protocol.
#[derive(Deserialize)]
struct NodeVersion {
    protocol: u32,
    release: String,
}

/// Returns why the node with this body of REGISTER is refused, if it speaks another version of the protocol. The rest of the body is not
/// read, since it may have any shape then.
pub fn incompatibility_reason(registration: &[u8]) -> Option<String> {
    let NodeVersion { protocol, release } = serde_json::from_slice(registration).ok()?;
    let advice = match protocol.cmp(&PROTOCOL_VERSION) {
        std::cmp::Ordering::Equal => return None,
        std::cmp::Ordering::Less => "upgrade the node",
        std::cmp::Ordering::Greater => "upgrade the NameNodes first, and skip no minor release",
    };
    // The caller may not have authenticated, and this text is logged.
    let release: String = release.chars().filter(char::is_ascii_graphic).take(32).collect();
    Some(format!(
        "incompatible release: the node runs {release} with protocol {protocol}, and the NameNode {RELEASE} with protocol {PROTOCOL_VERSION}; {advice}"
    ))
}
