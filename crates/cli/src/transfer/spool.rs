//! A queue of bytes in temporary files, for the commands that the source has sent and annulet has not run yet.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A new file is begun after this many bytes, so that the space of commands that have run is freed.
const SEGMENT_BYTES_MAX: u64 = if cfg!(test) { 10 } else { 16 * 1024 * 1024 };

/// A handle of the queue. One task appends, another one reads; a read returns 0 bytes while the queue is empty.
#[derive(Clone, Default)]
pub(crate) struct Spool(Arc<Mutex<VecDeque<Segment>>>);

struct Segment {
    file: File,
    written_bytes: u64,
    read_bytes: u64,
}

impl Spool {
    fn segments(&self) -> MutexGuard<'_, VecDeque<Segment>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends bytes.
    pub(crate) fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let mut segments = self.segments();
        if segments.back().is_none_or(|last| last.written_bytes >= SEGMENT_BYTES_MAX) {
            let file = tempfile::tempfile()?;
            segments.push_back(Segment { file, written_bytes: 0, read_bytes: 0 });
        }
        if let Some(last) = segments.back_mut() {
            last.file.write_all(bytes)?;
            last.written_bytes += bytes.len() as u64;
        }
        Ok(())
    }
}

impl Read for Spool {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut segments = self.segments();
        let Some(first) = segments.front_mut() else { return Ok(0) };
        let read = first.file.read_at(buffer, first.read_bytes)?;
        first.read_bytes += read as u64;
        if first.read_bytes >= first.written_bytes.max(SEGMENT_BYTES_MAX) {
            segments.pop_front();
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_in_order_and_their_files_are_freed() {
        let mut spool = Spool::default();
        let mut read = Vec::new();
        for number in 0..50 {
            spool.append(&[number; 3]).unwrap();
            if number % 7 == 0 {
                spool.read_to_end(&mut read).unwrap();
                assert!(spool.segments().len() <= 1);
            }
        }
        assert_eq!(read, Vec::from_iter((0..50).flat_map(|number| [number; 3])));
    }
}
