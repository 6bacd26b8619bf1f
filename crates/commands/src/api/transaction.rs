//! The parts in which a transaction travels to the owners of its keys, and the error with which an owner refuses it.

use std::borrow::Cow;

use annulet_resp::Error;
use annulet_store::WatchToken;

const ABORT_PREFIX: &str = "EXECABORT Transaction discarded because of: ";

const REQUEST: u8 = b'*';
pub(super) const CONTINUATION: u8 = b'C';
const WATCHED: u8 = b'W';

/// One part of a transaction.
#[derive(Clone, Copy, Debug)]
pub enum TransactionPart<'a> {
    /// A request, as clients write it.
    Request(&'a [u8]),
    /// A further part of a request that was split by slot. It is no call of its own in the statistics.
    Continuation(&'a [u8]),
    /// The watcher that [`WATCH_KEYS`](crate::WATCH_KEYS) has registered for the key. The transaction removes it.
    Watched(WatchToken),
}

impl<'a> TransactionPart<'a> {
    /// Returns the part as an argument.
    pub fn encode(self) -> Cow<'a, [u8]> {
        match self {
            TransactionPart::Request(request) => request.into(),
            TransactionPart::Continuation(request) => [&[CONTINUATION], request].concat().into(),
            TransactionPart::Watched(watcher) => [vec![WATCHED], watcher.encode()].concat().into(),
        }
    }

    pub(crate) fn decode(argument: &'a [u8]) -> Option<TransactionPart<'a>> {
        let (kind, rest) = argument.split_first()?;
        match *kind {
            REQUEST => Some(TransactionPart::Request(argument)),
            CONTINUATION => Some(TransactionPart::Continuation(rest)),
            WATCHED => WatchToken::decode(rest).map(TransactionPart::Watched),
            _ => None,
        }
    }
}

/// Returns the reply to an EXEC that is refused for this reason.
pub fn exec_abort(reason: &Error) -> Error {
    let text = reason.to_string();
    let reason = text.strip_prefix("ERR ").unwrap_or(&text);
    Error::Other(format!("{ABORT_PREFIX}{reason}"))
}

/// Returns the reason of an [`exec_abort`], such as `-OOM`. Any other error stays as it is.
pub fn abort_reason(error: Error) -> Error {
    match &error {
        Error::Other(text) if let Some(reason) = text.strip_prefix(ABORT_PREFIX) => {
            Error::other(reason)
        }
        _ => error,
    }
}
