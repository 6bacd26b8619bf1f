//! Merges the replies to the parts of a split command into the reply to the whole command.

use std::ops::Range;

use annulet_commands::{MergePolicy, Run};
use annulet_resp::encoded::{first_line, split_element};
use annulet_resp::{Error, Reply};
use bytes::BytesMut;

/// The size in bytes that is assumed for an array element when memory is reserved.
const ELEMENT_BYTES: usize = 80;
/// Memory is reserved in advance for at most this many array elements.
const RESERVED_ELEMENTS_MAX: usize = 128;

/// The result of a multi-key command, such as MGET or DEL, that was split among the nodes that own its keys. It combines the replies
/// that have arrived so far.
#[derive(Debug)]
pub(crate) enum MergedReply {
    Sum(i64),
    Ok,
    /// The command is not split, and this is its encoded reply.
    Whole(BytesMut),
    /// The command is a transaction that did not run, because a watched key has changed.
    Aborted,
    /// The reply is an array with one encoded element for each key.
    Values {
        /// The range of `bytes` that has the element of each key.
        elements: Vec<Range<usize>>,
        /// The elements, in the order in which they have arrived.
        bytes: Vec<u8>,
    },
}

impl MergedReply {
    /// Creates an empty result for a multi-key command with this many keys. `run` determines how the partial replies are merged.
    pub(crate) fn new(run: &Run, keys: usize) -> Self {
        match run {
            Run::Split { merge: MergePolicy::Sum, .. } => Self::Sum(0),
            Run::Split { merge: MergePolicy::Values, .. } => Self::values(keys),
            Run::Keys(_) => Self::Whole(BytesMut::new()),
            Run::Split { merge: MergePolicy::Ok, .. }
            | Run::Blocking(_)
            | Run::Session(_)
            | Run::Node(..)
            | Run::Slots { .. }
            | Run::Scan
            | Run::Transaction(_)
            | Run::PubSub(_) => Self::Ok,
        }
    }

    fn values(keys: usize) -> Self {
        let bytes = Vec::with_capacity(keys.min(RESERVED_ELEMENTS_MAX) * ELEMENT_BYTES);
        Self::Values { elements: vec![0..0; keys], bytes }
    }

    /// Merges one node's reply into the result. `keys` are the indices of the keys that this reply covers. Returns an error if the
    /// reply is an error or has an unexpected form.
    pub(crate) fn add(&mut self, keys: &[usize], reply: &[u8]) -> Result<(), Error> {
        let unexpected = || Error::Other("ERR unexpected reply from another node".to_owned());
        let (line, rest) = first_line(reply).ok_or_else(unexpected)?;
        match (self, line.split_first()) {
            (_, Some((b'-', text))) => {
                let text = String::from_utf8_lossy(text);
                // Callers must be able to tell a write that may have run from one that was refused.
                return Err(match text.strip_prefix("INDETERMINATE ") {
                    Some(reason) => Error::Indeterminate { reason: reason.to_owned() },
                    None => Error::Other(text.into_owned()),
                });
            }
            (merged @ Self::Values { .. }, Some((b'*', b"-1") | (b'_', _))) => {
                *merged = Self::Aborted
            }
            (Self::Sum(sum), Some((b':', number))) => {
                *sum += annulet_resp::parse_integer(number).ok_or_else(unexpected)?;
            }
            (Self::Whole(whole), _) => whole.extend_from_slice(reply),
            (Self::Ok, Some((b'+', _))) => {}
            (Self::Values { elements, bytes }, Some((b'*', _))) => {
                let mut end = 0;
                for &key in keys {
                    let (element, _) = split_element(&rest[end..]).ok_or_else(unexpected)?;
                    let start = bytes.len() + end;
                    elements[key] = start..start + element.len();
                    end += element.len();
                }
                bytes.extend_from_slice(&rest[..end]);
            }
            (Self::Sum(_) | Self::Ok | Self::Aborted | Self::Values { .. }, _) => {
                return Err(unexpected());
            }
        }
        Ok(())
    }

    /// Adds the sum in `next` to this sum, for a large command such as DEL that runs in several chunks of keys. Does nothing if the
    /// results are not sums.
    pub(crate) fn join(&mut self, next: &Self) {
        if let (Self::Sum(sum), Self::Sum(more)) = (self, next) {
            *sum += more;
        }
    }

    /// Returns the reply's array elements, one per key and still encoded in RESP. There are none if the result is not an array.
    pub(crate) fn elements(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let (elements, bytes) = match self {
            Self::Values { elements, bytes, .. } => (&elements[..], &bytes[..]),
            Self::Sum(_) | Self::Ok | Self::Whole(_) | Self::Aborted => (&[][..], &[][..]),
        };
        elements.iter().map(|element| bytes.get(element.clone()).unwrap_or_default())
    }

    /// Returns the approximate length of the complete reply, in bytes.
    pub(crate) fn length(&self) -> usize {
        /// The length of an integer reply or of the header of an array, in bytes.
        const LINE_BYTES_MAX: usize = 24;
        match self {
            Self::Values { bytes, .. } => LINE_BYTES_MAX + bytes.len(),
            Self::Whole(whole) => whole.len(),
            Self::Sum(_) | Self::Ok | Self::Aborted => LINE_BYTES_MAX,
        }
    }

    /// Writes the merged result as a complete reply.
    pub(crate) fn write(&self, reply: &mut Reply<'_>) {
        if let Self::Values { elements, .. } = self {
            reply.array(elements.len());
        }
        self.write_rest(reply);
    }

    /// Writes the merged result, but omits the RESP array header if the result is an array. A large MGET that runs in several chunks
    /// of keys can thus write all results into one array.
    pub(crate) fn write_rest(&self, reply: &mut Reply<'_>) {
        match self {
            Self::Sum(sum) => reply.integer(*sum),
            Self::Ok => reply.ok(),
            Self::Whole(whole) => reply.raw(whole),
            Self::Aborted => reply.null_array(),
            Self::Values { .. } => self.elements().for_each(|element| reply.raw(element)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_the_parts_come_in_the_order_of_the_keys() {
        let mut merged = MergedReply::values(4);
        merged.add(&[1, 3], b"*2\r\n$2\r\n\r\n\r\n$-1\r\n").expect("two values");
        merged.add(&[0, 2], b"*2\r\n_\r\n$0\r\n\r\n").expect("two values");
        let mut out = BytesMut::new();
        merged.write(&mut Reply::new(&mut out, annulet_resp::Version::Resp2));
        assert_eq!(&out[..], b"*4\r\n_\r\n$2\r\n\r\n\r\n$0\r\n\r\n$-1\r\n");
    }

    #[test]
    fn an_error_of_a_part_is_the_error_of_all_and_nonsense_is_refused() {
        let mut merged = MergedReply::Sum(1);
        assert_eq!(
            merged.add(&[0], b"-WRONGTYPE x\r\n").expect_err("an error").to_string(),
            "WRONGTYPE x"
        );
        assert!(merged.add(&[0], b"+OK\r\n").is_err());
        assert!(merged.add(&[0], b":12").is_err());
        assert!(merged.add(&[0], b":41\r\n").is_ok());
        assert!(matches!(merged, MergedReply::Sum(42)));
        let mut values = MergedReply::values(8);
        assert!(values.add(&[7], b"*1\r\n$9\r\nshort\r\n").is_err());
    }
}
