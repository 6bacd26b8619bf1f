//! Requests that are read together, so that all of them can be looked at before the first one runs.

use bytes::BytesMut;

use super::multibulk::read_whole;
use super::{Progress, RequestFormat, RequestParser};
use crate::args::ArgSpan;
use crate::large_arg::SharedArg;
use crate::{Args, ProtocolError};

/// Positions of complete requests in one input. Reused, it allocates nothing.
#[derive(Debug, Default)]
pub struct Batch {
    requests: Vec<RequestPosition>,
    spans: Vec<ArgSpan>,
    /// The arguments of inline requests, whose quotes and escapes are resolved.
    words: Vec<u8>,
    /// A request with an argument that has a buffer of its own ends the batch.
    apart: Option<(usize, SharedArg)>,
}

/// One request of a batch.
#[derive(Clone, Copy, Debug)]
struct RequestPosition {
    form: RequestFormat,
    /// Position in the input, or in `words`, from which the request's spans count.
    base: usize,
    /// Where the request's spans end; they begin where those of the previous request end.
    spans_end: usize,
}

impl Batch {
    /// [Parses](RequestParser::parse) the request that begins at `start` in the input, and adds it if it is complete.
    ///
    /// # Errors
    /// The first violation of the protocol or of the limits.
    #[inline(always)]
    pub fn read(
        &mut self,
        parser: &mut RequestParser,
        input: &[u8],
        start: usize,
    ) -> Result<Progress, ProtocolError> {
        debug_assert!(self.apart.is_none(), "the last request of a batch");
        let form = RequestFormat::Multibulk;
        let spans_before = self.spans.len();
        // A request that has arrived whole needs nothing of the parser but its limits.
        if parser.is_between_requests()
            && input.get(start) == Some(&b'*')
            && let Some(length) = read_whole(&input[start..], &parser.limits, &mut self.spans)
        {
            self.requests.push(RequestPosition { form, base: start, spans_end: self.spans.len() });
            return Ok(Progress::Request { length, form });
        }
        self.spans.truncate(spans_before);
        let progress = parser.parse(&input[start..])?;
        if let Progress::Request { .. } = progress {
            self.push(parser, start);
        }
        Ok(progress)
    }

    /// Adds the request that `parser` has just completed and that begins at `start` in the input.
    fn push(&mut self, parser: &mut RequestParser, start: usize) {
        let base = match parser.form {
            RequestFormat::Multibulk => start,
            RequestFormat::Inline => {
                let base = self.words.len();
                self.words.extend_from_slice(&parser.words);
                base
            }
        };
        self.spans.extend_from_slice(&parser.spans);
        self.apart = parser.shared.take().map(|apart| (self.requests.len(), apart));
        self.requests.push(RequestPosition {
            form: parser.form,
            base,
            spans_end: self.spans.len(),
        });
        parser.begin();
    }

    /// Removes the last request, which must have no argument in a buffer of its own.
    pub fn pop(&mut self) {
        debug_assert!(self.apart.is_none());
        self.requests.pop();
        self.spans.truncate(self.requests.last().map_or(0, |last| last.spans_end));
    }

    /// Returns the arguments of a request, read from the input that held it.
    ///
    /// # Panics
    /// When `index` is too high, or `input` is another one.
    #[inline(always)]
    pub fn args<'a>(&'a self, index: usize, input: &'a [u8]) -> Args<'a> {
        let request = self.requests[index];
        let first = index.checked_sub(1).map_or(0, |previous| self.requests[previous].spans_end);
        let bytes = match request.form {
            RequestFormat::Multibulk => input,
            RequestFormat::Inline => &self.words,
        };
        let apart = self.apart.as_ref().filter(|(at, _)| *at == index).map(|(_, apart)| apart);
        Args::new(&bytes[request.base..], &self.spans[first..request.spans_end]).with_apart(apart)
    }

    /// Returns whether the bytes of a request in the input are the whole request, in the form in which programs send
    /// it.
    #[inline(always)]
    pub fn is_encoded(&self, index: usize) -> bool {
        self.requests[index].form == RequestFormat::Multibulk
            && self.apart.as_ref().is_none_or(|(at, _)| *at != index)
    }

    /// Returns whether the last request has an argument in a buffer of its own: nothing may be added behind it.
    pub fn is_closed(&self) -> bool {
        self.apart.is_some()
    }

    /// Copies an argument that has a buffer of its own into `input`, where its request begins: after that the request
    /// can be parsed once more.
    pub fn put_back(&mut self, input: &mut BytesMut) {
        let Some((index, apart)) = self.apart.take() else { return };
        let first = index.checked_sub(1).map_or(0, |previous| self.requests[previous].spans_end);
        let place = self.requests[index].base + self.spans[first + apart.index].end();
        let behind = input.split_off(place);
        input.reserve(apart.bytes.len() + behind.len());
        input.extend_from_slice(&apart.bytes);
        input.extend_from_slice(&behind);
    }

    /// Returns the number of requests.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether there are no requests.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Forgets all requests, and the memory that unusually large ones took.
    pub fn clear(&mut self) {
        self.apart = None;
        self.requests.clear();
        self.spans.clear();
        self.spans.shrink_to(super::SPANS_KEPT_MAX);
        self.words.clear();
        self.words.shrink_to(super::WORDS_KEPT_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    #[test]
    fn requests_of_both_forms_are_found_again_in_their_input() {
        let input = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nset 'b c' d\r\n*0\r\n*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPI";
        let mut parser = RequestParser::new(Limits::default());
        let mut batch = Batch::default();
        let mut start = 0;
        while let Ok(Progress::Request { length, .. }) = batch.read(&mut parser, input, start) {
            start += length;
        }
        let seen: Vec<Vec<&[u8]>> =
            (0..batch.len()).map(|index| batch.args(index, input).iter().collect()).collect();
        let expected: [&[&[u8]]; 4] = [&[b"GET", b"a"], &[b"set", b"b c", b"d"], &[], &[b"PING"]];
        assert_eq!(seen, expected);
        (0..3).for_each(|_| batch.pop());
        let mut parser = RequestParser::new(Limits::default());
        assert!(matches!(batch.read(&mut parser, input, 0), Ok(Progress::Request { .. })));
        assert_eq!(Vec::from_iter(batch.args(1, input).iter()), expected[0]);
        batch.clear();
        assert!(batch.is_empty());
    }
}
