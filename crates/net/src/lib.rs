//! Sockets, clocks and random numbers: no other crate opens a socket, reads a clock or draws a random number.
//!
//! Other crates get time, randomness and connections from here, so that the simulator can replace them. The one exception is
//! the NameNode's client of etcd, which the simulator replaces as a whole.
//!
//! Without the feature `server`, the crate has only what the client library needs, and also compiles for Windows.
//!
//! | module | what it has |
//! |---|---|
//! | `tcp`, `tls`, `stream`, `frames`, `http` | connections, and the protocols on them |
//! | `secret`, `limiter` | the proof of the cluster secret, and the limit on connections that have not authenticated |
//! | `leader`, `url`, `backoff` | the search for the leading NameNode, `redis://` URLs, and the pauses between attempts |
//! | `clock`, `random`, `task`, `fs`, `process` | clocks, random numbers, threads, files and statistics of the process |
//! | `settings`, `text_file`, `reload` | tables of settings, and the files that users edit |
//! | `log` | the limit on log lines that unknown clients can cause |
//! | `os` | the system calls that differ between Linux and macOS |
//! | `sim` | the simulated host and its network |

// The TLS state has fields that only a server reads.
#![cfg_attr(not(feature = "server"), allow(dead_code))]

pub mod backoff;
pub mod clock;
pub mod frames;
#[cfg(feature = "server")]
pub mod fs;
#[cfg(feature = "server")]
pub mod http;
pub mod leader;
#[cfg(feature = "server")]
pub mod limiter;
#[cfg(feature = "server")]
pub mod log;
#[cfg(feature = "server")]
#[cfg_attr(annulet_sim, allow(dead_code))]
mod os;
#[cfg(feature = "server")]
pub mod process;
pub mod random;
mod reload;
pub mod secret;
pub mod settings;
#[cfg(annulet_sim)]
pub mod sim;
mod stream;
#[cfg(feature = "server")]
pub mod task;
pub mod tcp;
pub mod text_file;
pub mod tls;
pub mod url;

pub use backoff::Backoff;
pub use frames::{FrameError, FrameReader, FrameWriter};
#[cfg(feature = "server")]
pub use limiter::{ConnectionLimiter, Permit};
#[cfg(feature = "server")]
pub use log::{LogRateLimiter, sanitize};
pub use stream::{DetachedStream, Stream};
