//! Building blocks that know nothing of a node: buffered sockets, wake-ups, time slices, rates and histograms.
//!
//! Sockets, `Signal` and `TimeSlice` belong to one thread. Histograms, the rate limiter and the socket pool are shared.

pub(crate) mod encode;
pub(crate) mod histogram;
pub(crate) mod job_thread;
pub(crate) mod lazy_free;
pub(crate) mod notify;
pub(crate) mod parse;
pub(crate) mod pool;
pub(crate) mod rate_limiter;
pub(crate) mod rate_meter;
pub(crate) mod socket;
pub(crate) mod socket_pool;
pub(crate) mod sync;
pub(crate) mod time_slice;
