//! The thread that reads files again, so that they can be replaced without a restart.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

/// How often the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread `name`, which calls `reload` every second until `state` is dropped.
///
/// An error is logged after the text `failure`, unless the previous call had the same error.
pub(crate) fn spawn<T: Send + Sync + 'static, E: Error + PartialEq + Send + 'static>(
    name: &str,
    failure: &'static str,
    state: &Arc<T>,
    mut reload: impl FnMut(Arc<T>) -> Result<(), E> + Send + 'static,
) -> io::Result<()> {
    let state = Arc::downgrade(state);
    let mut last = Ok(());
    let run = move || loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(outcome) = state.upgrade().map(&mut reload) else { return };
        if let Err(error) = &outcome
            && outcome != last
        {
            tracing::error!("{failure}: {error}");
        }
        last = outcome;
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}
