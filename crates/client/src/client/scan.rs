//! SCAN as a stream of keys.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::unexpected;
use crate::retry::{RetryBudget, is_transient};
use crate::{Client, Command, Error, Value};

/// The COUNT of each SCAN.
const PAGE_KEYS: i64 = 1000;
/// The cursor with which a scan begins and ends.
const FIRST_CURSOR: Bytes = Bytes::from_static(b"0");

impl Client {
    /// Returns the keys of the database that match a glob pattern. No key is missed that exists
    /// during the whole scan, also while nodes join and leave. The stream holds one page of keys at a time.
    ///
    /// # Errors
    /// The stream ends after the first [`Error`]. The client's timeout applies to each page.
    ///
    /// # Examples
    /// ```no_run
    #[doc = include_str!("../../examples/scan.rs")]
    /// ```
    pub fn scan(&self, pattern: impl AsRef<[u8]>) -> BoxStream<'static, Result<Bytes, Error>> {
        let start = (self.clone(), pattern.as_ref().to_vec(), Some(FIRST_CURSOR));
        let pages = stream::try_unfold(start, |(client, pattern, cursor)| async move {
            let Some(cursor) = cursor else { return Ok(None) };
            let scan = Command::new("SCAN").arg(cursor).arg("MATCH").arg(&pattern);
            let reply = client.scan_page(scan.arg("COUNT").int(PAGE_KEYS)).await?;
            let Some([Value::Bulk(cursor), Value::Array(keys)]) = reply.as_elements() else {
                return Err(unexpected(&reply));
            };
            let keys = stream::iter(keys.clone()).map(|key| match key {
                Value::Bulk(key) => Ok(key),
                other => Err(unexpected(&other)),
            });
            let cursor = (*cursor != FIRST_CURSOR).then(|| cursor.clone());
            Ok(Some((keys, (client, pattern, cursor))))
        });
        pages.try_flatten().boxed()
    }

    /// Runs one SCAN, and repeats it while the owner of a slot cannot be reached.
    async fn scan_page(&self, scan: Command) -> Result<Value, Error> {
        let mut budget = RetryBudget::new(self.timeout);
        loop {
            match budget.send(self.run(scan.clone())).await? {
                Err(error) if is_transient(&error) => budget.back_off(error.to_string()).await?,
                outcome => return outcome,
            }
        }
    }
}
