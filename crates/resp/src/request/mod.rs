//! The request parser: multibulk and inline, resumed where the last read ended.

mod batch;
mod inline;
mod multibulk;

pub use self::batch::Batch;
pub use self::inline::split_line;
use self::multibulk::Multibulk;
use bytes::BytesMut;

use crate::args::ArgSpan;
use crate::large_arg::{LARGE_ARG_BYTES_MIN, SharedArg};
use crate::{Args, ForeignProtocol, LargeArg, Limits, ProtocolError};

/// Lowest limit for lines with a number, in bytes: each of them fits.
const LINE_BYTES_MIN: usize = 32;

/// Arguments whose positions stay allocated between requests.
const SPANS_KEPT_MAX: usize = 1024;
/// Bytes that stay allocated between inline requests.
const WORDS_KEPT_BYTES_MAX: usize = 1024;

/// Whether a request is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The request does not end within the input.
    Incomplete {
        /// Lower bound for the bytes that are missing: the exact rest of the current argument, else 1. A hint for the
        /// size of the next read; the client declared it, so it is no reason to reserve memory without a bound.
        missing_bytes_min: usize,
    },
    /// The request is complete.
    Request {
        /// How many bytes of the input the request took.
        length: usize,
        /// How the request was written.
        form: RequestFormat,
    },
}

/// How a request was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFormat {
    /// An array of bulks, as programs send it. Its bytes may be forwarded as they are.
    Multibulk,
    /// A line of words, as people type it.
    Inline,
}

/// Reads requests out of a buffer that grows at its end.
///
/// The caller keeps the bytes of the request in progress in front, and drops them once the request is complete and run.
/// After an error the connection is closed; asked again about the same bytes, the parser repeats the error.
#[derive(Debug)]
pub struct RequestParser {
    limits: Limits,
    /// How the request in progress, or the one just completed, is written.
    form: RequestFormat,
    /// Whether the last call completed a request, so that the next call begins another.
    completed: bool,
    multibulk: Multibulk,
    /// Bytes of the inline request in progress that are known to hold no line feed.
    inline_searched: usize,
    /// Where the arguments lie: in the input, or in `words` for an inline request.
    spans: Vec<ArgSpan>,
    words: Vec<u8>,
    /// An argument of the request in progress that is read into a buffer of its own.
    large: Option<LargeArg>,
    /// The large argument of a completed request.
    shared: Option<SharedArg>,
}

impl RequestParser {
    /// Creates a parser for a new connection.
    pub fn new(mut limits: Limits) -> Self {
        limits.request_bytes_max = limits.request_bytes_max.min(Limits::REQUEST_BYTES_CEILING);
        limits.inline_bytes_max = limits
            .inline_bytes_max
            .clamp(LINE_BYTES_MIN, limits.request_bytes_max.max(LINE_BYTES_MIN));
        Self {
            limits,
            form: RequestFormat::Multibulk,
            completed: false,
            multibulk: Multibulk::default(),
            inline_searched: 0,
            spans: Vec::new(),
            words: Vec::new(),
            large: None,
            shared: None,
        }
    }

    /// Parses the bytes that have arrived since the last call. `input` begins with the first byte of the current
    /// request, and holds at least what it held at the last call. A complete request without arguments (an empty line,
    /// `*0`, `*-1`) is skipped by the caller.
    ///
    /// # Errors
    /// The first violation of the protocol or of the limits.
    pub fn parse(&mut self, input: &[u8]) -> Result<Progress, ProtocolError> {
        if self.completed {
            self.begin();
        }
        if let Some(large) = &self.large
            && large.missing_bytes() > 0
        {
            return Ok(Progress::Incomplete { missing_bytes_min: large.missing_bytes() });
        }
        let progress = match input.first() {
            None => return Ok(Progress::Incomplete { missing_bytes_min: 1 }),
            Some(b'*') => {
                self.form = RequestFormat::Multibulk;
                if self.multibulk.is_new() {
                    if let Some(length) =
                        multibulk::read_whole(input, &self.limits, &mut self.spans)
                    {
                        self.completed = true;
                        return Ok(Progress::Request { length, form: RequestFormat::Multibulk });
                    }
                    self.spans.clear();
                }
                self.multibulk.read(input, &self.limits, &mut self.spans)?
            }
            Some(&first) => {
                self.form = RequestFormat::Inline;
                // Checked at the first byte: clients of binary protocols may wait for an answer before they send a line
                // feed.
                if let Some(foreign) = ForeignProtocol::of_first_byte(first) {
                    return Err(ProtocolError::Foreign(foreign));
                }
                self.read_inline(input)?
            }
        };
        if let Progress::Request { .. } = progress {
            self.completed = true;
            self.shared = self.large.take().map(LargeArg::into_shared);
        }
        Ok(progress)
    }

    /// Returns the request that the last call of [`RequestParser::parse`] completed, read from the same input. There
    /// are no arguments until a request is complete.
    pub fn args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let spans = if self.completed { &self.spans[..] } else { &[] };
        match self.form {
            RequestFormat::Multibulk => Args::new(input, spans).with_apart(self.shared.as_ref()),
            RequestFormat::Inline => Args::new(&self.words, spans),
        }
    }

    /// Returns the arguments of an incomplete request that have arrived whole. A [large](RequestParser::large) argument is empty.
    pub fn received_args<'a>(&'a self, input: &'a [u8]) -> Args<'a> {
        let is_incomplete = !self.completed && self.form == RequestFormat::Multibulk;
        Args::new(input, if is_incomplete { &self.spans } else { &[] })
    }

    /// Returns the name of the current command, once it has arrived, and the length of the current argument, when it is
    /// large and could be read into a buffer of its own; see [`RequestParser::set_apart`].
    pub fn large_argument<'a>(&self, input: &'a [u8]) -> Option<(&'a [u8], usize)> {
        let (start, length) = self.multibulk.argument().filter(|_| !self.completed)?;
        let wanted = length >= LARGE_ARG_BYTES_MIN && input.len() < start + length;
        (wanted && self.large.is_none()).then_some((self.spans.first()?.of(input), length))
    }

    /// Moves the current argument out of the input, into a buffer of its own. Its rest is to be read into
    /// [`RequestParser::large`], and the bytes after it into the input again. Call it only when
    /// [`RequestParser::large_argument`] has found an argument. Such an argument does not count in the length of its
    /// request.
    pub fn set_apart(&mut self, input: &mut BytesMut) {
        let Some((start, length)) = self.multibulk.argument() else { return };
        self.large = Some(LargeArg::new(self.spans.len(), length, &input[start..]));
        self.multibulk.set_apart();
        input.truncate(start);
    }

    /// Returns the argument that is being read into a buffer of its own, until it is complete.
    pub fn large(&mut self) -> Option<&mut LargeArg> {
        self.large.as_mut().filter(|large| large.missing_bytes() > 0)
    }

    /// Returns how many bytes of the current request have arrived in the buffer of a [large](RequestParser::large) argument.
    pub fn large_received_bytes(&self) -> usize {
        self.large.as_ref().map_or(0, LargeArg::received_bytes)
    }

    /// Returns the memory that the current request takes beside the input, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let large = self.large.as_ref().map_or(0, LargeArg::memory_bytes);
        large + self.words.capacity() + self.spans.capacity() * size_of::<ArgSpan>()
    }

    /// Returns whether the parser has seen no byte of the next request.
    #[inline]
    fn is_between_requests(&self) -> bool {
        !self.completed && self.multibulk.is_new() && self.inline_searched == 0
    }

    fn read_inline(&mut self, input: &[u8]) -> Result<Progress, ProtocolError> {
        let Some(line) = inline::find_line(input, self.inline_searched, &self.limits)? else {
            self.inline_searched = input.len();
            return Ok(Progress::Incomplete { missing_bytes_min: 1 });
        };
        if let Some(foreign) = ForeignProtocol::of_line(&input[..line.end]) {
            return Err(ProtocolError::Foreign(foreign));
        }
        self.words.clear();
        self.spans.clear();
        inline::split_words(&input[..line.end], &mut self.words, &mut self.spans)?;
        Ok(Progress::Request { length: line.next, form: RequestFormat::Inline })
    }

    /// Forgets the completed request, and the memory that an unusually large one took.
    fn begin(&mut self) {
        self.completed = false;
        self.multibulk = Multibulk::default();
        self.inline_searched = 0;
        self.spans.clear();
        self.spans.shrink_to(SPANS_KEPT_MAX);
        self.words.clear();
        self.words.shrink_to(WORDS_KEPT_BYTES_MAX);
        self.shared = None;
    }
}

#[cfg(test)]
mod tests;
