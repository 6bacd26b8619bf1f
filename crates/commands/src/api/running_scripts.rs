//! The scripts that have computed for a while, for SCRIPT KILL.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use annulet_resp::Error;

/// The scripts of one node that have computed for some milliseconds.
#[derive(Debug, Default)]
pub struct RunningScripts(Mutex<Vec<Arc<Flags>>>);

#[derive(Debug, Default)]
struct Flags {
    has_written: AtomicBool,
    is_killed: AtomicBool,
}

/// A script that SCRIPT KILL can end, until it is dropped.
#[derive(Debug)]
pub(crate) struct Running<'a> {
    flags: Arc<Flags>,
    all: &'a RunningScripts,
}

impl<'a> Running<'a> {
    pub(crate) fn new(all: &'a RunningScripts, has_written: bool) -> Self {
        let flags = Flags { has_written: has_written.into(), ..Flags::default() };
        let flags = Arc::new(flags);
        all.lock().push(Arc::clone(&flags));
        Self { flags, all }
    }

    /// Must be called before the script writes for the first time: from then on it cannot be killed. Returns false if it was killed
    /// before, and must not write.
    pub(crate) fn begin_to_write(&self) -> bool {
        let _all = self.all.lock();
        let may_write = !self.is_killed();
        self.flags.has_written.store(may_write, Relaxed);
        may_write
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.flags.is_killed.load(Relaxed)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.all.lock().retain(|other| !Arc::ptr_eq(other, &self.flags));
    }
}

/// The outcome of SCRIPT KILL on one node. That on a cluster is the greatest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    /// No script has run for long.
    Nothing,
    /// Those that run have written something.
    NotAllowed,
    /// A script was told to end.
    Script,
}

impl KillOutcome {
    /// Returns the outcome with this number, which is what `as` makes of it.
    pub fn of_number(number: i64) -> Self {
        let all = [Self::Script, Self::NotAllowed];
        all.into_iter().find(|killed| *killed as i64 == number).unwrap_or(Self::Nothing)
    }

    /// Returns the error that the client gets if no script was killed.
    ///
    /// # Errors
    /// Says why.
    pub fn check(self) -> Result<(), Error> {
        let reason = match self {
            Self::Script => return Ok(()),
            Self::Nothing => "NOTBUSY No scripts in execution right now.",
            Self::NotAllowed => {
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
            }
        };
        Err(Error::Other(reason.to_owned()))
    }
}

impl RunningScripts {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Flags>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the scripts that have written nothing.
    pub fn kill(&self) -> KillOutcome {
        let kill = |flags: &Arc<Flags>| match flags.has_written.load(Relaxed) {
            true => KillOutcome::NotAllowed,
            false => {
                flags.is_killed.store(true, Relaxed);
                KillOutcome::Script
            }
        };
        self.lock().iter().map(kill).max().unwrap_or(KillOutcome::Nothing)
    }
}
