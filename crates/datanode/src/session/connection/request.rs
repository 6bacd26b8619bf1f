//! A parsed request of a client, and what happens to the batch after it.

use annulet_commands::Spec;
use annulet_resp::{Args, Version, write_request};
use annulet_store::Db;
use bytes::BytesMut;

use crate::exec::call::RequestHead;

/// A parsed request. Its arguments are borrowed from the connection's input buffer.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) args: Args<'a>,
    /// The bytes of the request as the client sent them. It is `None` if those bytes cannot be forwarded to another node unchanged.
    pub(crate) encoded: Option<&'a [u8]>,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// The time at which this node began to process the batch of pipelined requests that includes this request, in microseconds since
    /// the Unix epoch.
    pub(crate) now_micros: u64,
    /// True if another node owned the slot of the request's first key when the request was parsed. This is only a hint, because the
    /// owner may have changed since.
    pub(crate) is_remote: bool,
    /// True if further requests have arrived together with this one.
    pub(crate) is_followed: bool,
}

impl Request<'_> {
    pub(crate) fn head(&self) -> RequestHead {
        RequestHead { spec: self.spec, db: self.db, version: self.version }
    }

    /// Returns the approximate length of the encoded request, in bytes.
    pub(crate) fn length(&self) -> usize {
        self.encoded.map_or_else(|| self.args.iter().map(<[u8]>::len).sum(), <[u8]>::len)
    }

    pub(crate) fn write(&self, out: &mut BytesMut) {
        match self.encoded {
            Some(encoded) => out.extend_from_slice(encoded),
            None => write_request(out, self.args.iter()),
        }
    }
}

/// Tells the loop over a connection's pipelined requests whether to go on to the next request, or to stop and retry this request
/// later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchFlow {
    /// The request was answered, queued or started. The loop continues with the next request.
    Continue,
    /// The request cannot start yet. It stays in the input buffer, and is dispatched again when the connection is next woken.
    Hold,
}
