//! Sockets, clocks and random numbers: no other crate opens a socket, reads a clock or draws a random number.
//!
//! Other crates get time, randomness and connections from here, so that the simulator can replace them. The one exception is
//! the NameNode's client of etcd, which the simulator replaces as a whole.

pub mod backoff;
pub mod clock;
pub mod frames;
pub mod fs;
pub mod http;
pub mod leader;
pub mod limiter;
pub mod log;
#[cfg_attr(annulet_sim, allow(dead_code))]
mod os;
pub mod process;
pub mod random;
mod reload;
pub mod secret;
pub mod settings;
#[cfg(annulet_sim)]
pub mod sim;
mod stream;
pub mod task;
pub mod tcp;
pub mod tls;

pub use backoff::Backoff;
pub use frames::{FrameError, FrameReader, FrameWriter};
pub use limiter::{ConnectionLimiter, Permit};
pub use log::{LogRateLimiter, sanitize};
pub use stream::{DetachedStream, Stream};
