//! The planned switches of Sentinel clients that their old masters have announced to this node.
//!
//! The new masters reach the Sentinel ports at different times. A client that got the old master after the new one would close its
//! busy connections again. So a port does not answer a client that is being switched until its table is newer than the switch.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;

/// How long an announcement counts, in milliseconds, unless the old master confirms that the NameNode has stored the switch.
const UNCONFIRMED_MS: u64 = 10_000;

/// The latest announced switch of each client address.
#[derive(Debug, Default)]
pub(crate) struct SentinelSwitches(Mutex<BTreeMap<IpAddr, AnnouncedSwitch>>);

/// A later switch compares greater than an earlier one, and a confirmation greater than its announcement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AnnouncedSwitch {
    /// The last version of the table that has the old master.
    base_version: u64,
    /// The boot time at which the announcement lapses, in milliseconds.
    until_ms: u64,
}

impl SentinelSwitches {
    /// Notes that the clients at these addresses get new masters in the table that follows `base_version`.
    pub(crate) fn announce(
        &self,
        addresses: &[IpAddr],
        base_version: u64,
        is_stored: bool,
        now_ms: u64,
    ) {
        let until_ms = if is_stored { u64::MAX } else { now_ms + UNCONFIRMED_MS };
        let mut switches = self.0.lock();
        for address in addresses {
            let known = switches.entry(*address).or_default();
            *known = AnnouncedSwitch { base_version, until_ms }.max(*known);
        }
    }

    /// Returns whether the table with this version may name a master that the client at `address` has left already.
    pub(crate) fn is_outdated(&self, address: IpAddr, version: u64, now_ms: u64) -> bool {
        let switches = self.0.lock();
        switches.get(&address).is_some_and(|it| version <= it.base_version && now_ms < it.until_ms)
    }

    /// Forgets the switches that the table with this version has overtaken.
    pub(crate) fn forget_before(&self, version: u64) {
        self.0.lock().retain(|_, it| version <= it.base_version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_outdated_until_it_changes_unless_the_switch_was_never_stored() {
        let [client, other] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let switches = SentinelSwitches::default();
        switches.announce(&[client], 7, false, 0);
        assert!(switches.is_outdated(client, 7, 0) && switches.is_outdated(client, 6, 0));
        assert!(!switches.is_outdated(client, 8, 0) && !switches.is_outdated(other, 7, 0));
        assert!(!switches.is_outdated(client, 7, UNCONFIRMED_MS));

        switches.announce(&[client], 7, true, 1);
        switches.announce(&[client], 7, false, 2);
        switches.forget_before(7);
        assert!(switches.is_outdated(client, 7, 100 * UNCONFIRMED_MS));
    }
}
