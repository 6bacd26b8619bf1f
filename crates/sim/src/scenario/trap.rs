//! Faults between two certain messages of the nodes. A trap holds a frame on its way, and the scenario decides its fate.
//!
//! ```text
//! let trap = Trap::set(owner, other, "RES");
//! client.send("INCR key");
//! let frame = trap.wait();
//! owner.kill();
//! frame.cut();
//! ```

use std::time::Duration;

use annulet_net::sim::trap::{self, HeldConnection};

use super::node::Node;
use super::runner;

/// The time in which a frame arrives and is read.
const DELIVERY: Duration = Duration::from_millis(3);

/// A trap that has not caught its frame yet. A scenario has one trap at a time.
#[must_use = "a fault that has not happened proves nothing; wait for the frame"]
pub(super) struct Trap {
    what: String,
}

impl Trap {
    /// Sets a trap for the next frame from one node to another that has `word` as its name or as another part.
    pub(super) fn set(sender: Node, receiver: Node, word: &str) -> Self {
        Self::set_after(0, sender, receiver, word)
    }

    /// Sets a trap that first lets some frames with `word` pass.
    pub(super) fn set_after(passes: usize, sender: Node, receiver: Node, word: &str) -> Self {
        let address = |node: Node| runner::with(|it| it.sim.lookup(node.name()));
        let pattern = match word {
            // These frames have binary headers, in which the name has no length before it.
            "FWD" | "RES" => word.as_bytes().to_vec(),
            _ => format!("${}\r\n{word}\r\n", word.len()).into_bytes(),
        };
        trap::set(trap::Trap {
            sender: address(sender),
            receiver: address(receiver),
            pattern,
            passes,
        });
        Self { what: format!("{} sends {word} to {}", sender.name(), receiver.name()) }
    }

    /// Waits until the frame is sent. From then on its connection carries nothing in either direction.
    #[track_caller]
    pub(super) fn wait(self) -> HeldFrame {
        let connection = runner::step_until(&self.what, trap::take_caught);
        tracing::warn!("the scenario holds a frame: {}", self.what);
        HeldFrame(connection)
    }
}

/// A frame that was sent and has not arrived.
#[must_use = "decide what happens to the frame"]
pub(super) struct HeldFrame(HeldConnection);

impl HeldFrame {
    /// Returns the bytes of the frame from the word of the trap on.
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.bytes).into_owned()
    }

    /// Lets the frame arrive, and the connection go on.
    pub(super) fn release(self) {
        self.0.release();
    }

    /// Lets the frame arrive, and keeps holding the answers.
    #[track_caller]
    pub(super) fn deliver(self) -> Self {
        self.0.deliver();
        runner::run_for(DELIVERY);
        self
    }

    /// Resets the connection, so that all that it holds is lost.
    pub(super) fn cut(self) {
        self.0.reset();
    }

    /// Leaves the connection silent for ever. Neither side gets notice.
    pub(super) fn swallow(self) {}
}
