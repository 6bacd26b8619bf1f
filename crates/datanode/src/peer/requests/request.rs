//! The trait that every typed request between nodes implements.

use annulet_resp::Error;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::Node;

/// A request that one node sends to another node, with the type of its response and the code that answers it.
pub(crate) trait PeerRequest: Serialize + DeserializeOwned + 'static {
    /// The name that identifies this type of request in a `CALL` frame.
    const NAME: &'static str;

    /// Whether the handler may wait, for example for a slot, a replica or the disk.
    ///
    /// A handler that may wait runs in a task of its own, and is cancelled when the sender no longer needs the response. Any other handler
    /// runs before the receiver reads the next frame, so it takes effect before all later requests of the same link.
    const MAY_WAIT: bool = false;

    /// The value that the receiver sends back.
    type Response: Serialize + DeserializeOwned;

    /// Returns whether the receiver must decline this request if the network has delayed it for long.
    ///
    /// That is true of a request that could undo newer work, such as a flush.
    fn expires(&self) -> bool {
        false
    }

    /// Runs the request on the node that has received it, and returns the response.
    ///
    /// A handler that takes long calls `send_part` with partial responses. Each part makes the sender wait longer.
    ///
    /// # Errors
    /// Returns the error reply for the client whose command has caused the request, such as `-BUSY`.
    async fn handle(
        self,
        node: &Node,
        send_part: impl FnMut(Self::Response),
    ) -> Result<Self::Response, Error>;
}
