//! The messages between nodes, and the state machines for ownership of slots. Pure core.
//!
//! Every machine has the same shape, `step(now, Event, &mut Vec<Effect>)`: it decides, and the process around it
//! carries out the effects. The server, the simulator and the model check run the same code.

pub mod activity;
pub mod coordinator;
pub mod gate;
pub mod message;
pub mod migration;
#[cfg(test)]
mod model;
pub mod mutant;
pub mod replication;
pub mod settings;
pub mod slot;
pub mod timeline;
pub mod view;
