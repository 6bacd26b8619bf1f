//! The system calls that differ between operating systems.
//!
//! Linux is for production. macOS is for `annulet dev`, and has a simpler substitute for each function.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod macos;

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use macos::*;
