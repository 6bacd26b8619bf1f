//! The trait that every typed request between nodes implements.

use annulet_resp::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::Node;

/// A request that one node sends to another node, with the type of its response and the code that answers it.
pub(crate) trait PeerRequest: Serialize + DeserializeOwned + 'static {
    /// The name that identifies this type of request on the wire.
    const NAME: &'static str;

    /// Whether the handler may wait, for example for a slot, a replica or the disk.
    ///
    /// If true, the handler runs in its own task, and is cancelled when the sending node no longer needs the response. If false, the
    /// handler finishes before the next message is read, so it takes effect before all later requests on the same connection.
    const MAY_WAIT: bool = false;

    /// The value that the receiving node sends back.
    type Response: Serialize + DeserializeOwned;

    /// Returns whether the receiving node must decline this request if the network has delayed it for too long.
    ///
    /// That is true of a request that could undo newer work, such as a flush.
    fn expires(&self) -> bool {
        false
    }

    /// Runs the request on the node that has received it, and returns the response.
    ///
    /// A slow handler calls `send_part` with partial responses. Each part restarts the timeout at the sending node.
    ///
    /// # Errors
    /// Returns the error reply for the client whose command has caused the request, such as `-BUSY`.
    async fn handle(
        self,
        node: &Node,
        send_part: impl FnMut(Self::Response),
    ) -> Result<Self::Response, Error>;
}
