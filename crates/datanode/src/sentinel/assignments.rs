//! The table of the node that each client address was given as its master. It is the value of the cluster setting `sentinel-clients`.

use std::fmt::Write as _;
use std::net::IpAddr;

use annulet_cluster::settings::SENTINEL_CLIENTS_BYTES_MAX;
use annulet_ring::NodeRef;
use indexmap::IndexMap;

/// The largest number of addresses in a table.
const CLIENTS_MAX: usize = 2048;
/// The longest line of the setting: an IPv6 address, a space, an [`IncarnationTag`] and a line feed.
const LINE_BYTES_MAX: usize = 39 + 1 + 16 + 1;
const _: () = assert!(CLIENTS_MAX * LINE_BYTES_MAX <= SENTINEL_CLIENTS_BYTES_MAX);

/// A short name of one incarnation of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IncarnationTag(pub(super) u64);

impl IncarnationTag {
    pub(super) fn of(node: &NodeRef) -> Self {
        // A node that was declared dead and starts over renews only the upper half.
        Self((node.inc.0 >> 64) as u64 ^ node.inc.0 as u64)
    }
}

/// The master of each client address, the oldest entry first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Assignments(IndexMap<IpAddr, IncarnationTag>);

impl Assignments {
    /// Reads the value of the setting. A line that cannot be read is skipped, so that its client is assigned anew.
    pub(super) fn decode(text: &str) -> Self {
        let entry = |line: &str| {
            let (client, master) = line.split_once(' ')?;
            Some((client.parse().ok()?, IncarnationTag(u64::from_str_radix(master, 16).ok()?)))
        };
        Self(text.lines().filter_map(entry).collect())
    }

    /// Returns the value of the setting, with one line for each address.
    pub(super) fn encode(&self) -> String {
        self.0.iter().fold(String::new(), |mut text, (client, master)| {
            let _ = writeln!(text, "{client} {:x}", master.0);
            text
        })
    }

    pub(super) fn get(&self, client: IpAddr) -> Option<IncarnationTag> {
        self.0.get(&client).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (IpAddr, IncarnationTag)> {
        self.0.iter().map(|(client, master)| (*client, *master))
    }

    /// Assigns a master to a client. A full table forgets its oldest address.
    pub(super) fn insert(&mut self, client: IpAddr, master: IncarnationTag) {
        self.0.insert(client, master);
        if self.0.len() > CLIENTS_MAX {
            self.0.shift_remove_index(0);
        }
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(IpAddr, IncarnationTag) -> bool) {
        self.0.retain(|client, master| keeps(*client, *master));
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn a_full_table_fits_its_setting_and_forgets_the_oldest_addresses() {
        let client = |number: usize| IpAddr::from(Ipv6Addr::from_bits(u128::MAX - number as u128));
        let master = IncarnationTag(u64::MAX);
        let mut table = Assignments::default();
        (0..CLIENTS_MAX).for_each(|number| table.insert(client(number), master));
        assert_eq!(table.encode().len(), CLIENTS_MAX * LINE_BYTES_MAX);
        assert_eq!(Assignments::decode(&table.encode()), table);

        table.insert(client(CLIENTS_MAX), master);
        assert_eq!(table.get(client(0)), None);
        assert_eq!(table.get(client(1)), Some(master));
    }
}
