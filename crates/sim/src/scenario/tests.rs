//! The scenarios. The name of each states what the product guarantees.

mod acl;
mod across_slots;
mod blocking;
mod blocking_across_slots;
mod client_pause;
mod clocks;
mod coalescing;
mod crash;
mod drain;
mod failover;
mod forwarding;
mod functions;
mod health;
mod interactive;
mod join;
mod key_group_learning;
mod key_groups;
mod late_member;
mod memory;
mod migration_faults;
mod mode_switch;
mod monitor;
mod moves;
mod namenode_outage;
mod near_cache;
mod notifications;
mod persistence;
mod pubsub;
mod replicas;
mod restart;
mod scan;
mod scripts;
mod short_outage;
mod silence;
mod tracking;
mod transactions;
mod wait;

use std::time::Duration;

use annulet_ring::{SLOT_COUNT, Slot, SlotSet};

use super::cluster::{self, SHARDED, UNSHARDED};
use super::connection::{Connection, Port};
use super::keys::{self, assert_holds, assert_key_count, fill};
use super::load::Load;
use super::node::{NAMENODE, Node, key_in};
use super::reply::{NIL, Reply, error, ok, push};
use super::runner::{now, run_for, wait_until};
use super::trap::{HeldFrame, Trap};
