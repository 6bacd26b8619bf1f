//! Bytes to requests and replies to bytes, RESP2 and RESP3. Pure core: no socket, no clock, no runtime.
//!
//! [`RequestParser`] turns what a client sent into [`Args`]; [`Reply`] appends answers to an output buffer in the
//! protocol version of the connection; [`Error`] holds the exact text of every error reply. [`metrics`] is the table
//! behind `INFO` and `GET /metrics`.
//!
//! Invariants
//! - no byte of a request is searched twice, however it is cut into reads
//! - no memory is reserved because of a length that a client merely declared
//! - the result of parsing never depends on how the input was cut

mod args;
mod attachments;
mod double;
pub mod encoded;
mod error;
mod foreign_protocol;
mod large_arg;
mod limits;
pub mod metrics;
mod number;
mod protocol_error;
mod reply;
mod request;
mod version;
mod write;

pub use args::{Args, OwnedArgs};
pub use attachments::{Attachment, Attachments};
pub use double::{format as format_double, with_text as with_double_text};
pub use error::{Error, typed};
pub use foreign_protocol::{ForeignProtocol, is_http};
pub use large_arg::LargeArg;
pub use limits::Limits;
pub use number::{parse_integer, parse_usize};
pub use protocol_error::ProtocolError;
pub use reply::{REPLY_BYTES_MAX, Reply, reply_too_large};
pub use request::{Batch, Progress, RequestFormat, RequestParser, split_line};
pub use version::Version;
pub use write::write_request;
