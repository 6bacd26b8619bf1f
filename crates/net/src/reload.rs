//! The thread that reads files again, so that they can be replaced without a restart.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

/// How often the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread `name`, which calls `reload` every second until `state` is dropped. It logs an error unless the previous
/// call had the same one.
pub(crate) fn spawn<T: Send + Sync + 'static>(
    name: &str,
    state: &Arc<T>,
    mut reload: impl FnMut(Arc<T>) -> Result<(), String> + Send + 'static,
) -> io::Result<()> {
    let state = Arc::downgrade(state);
    let mut last = Ok(());
    let run = move || loop {
        thread::sleep(RELOAD_INTERVAL);
        let Some(outcome) = state.upgrade().map(&mut reload) else { return };
        if let Err(error) = &outcome
            && outcome != last
        {
            tracing::error!("{error}");
        }
        last = outcome;
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}
