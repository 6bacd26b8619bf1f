//! The table of the node that each client address was given for each master name.
//! It is the value of the cluster setting `sentinel-clients`.

use std::fmt::Write as _;
use std::net::IpAddr;

use annulet_cluster::settings::SENTINEL_CLIENTS_BYTES_MAX;
use annulet_ring::{DATABASES, NodeRef};
use indexmap::IndexMap;

/// The largest number of entries in a table.
const CLIENTS_MAX: usize = 2048;
/// The longest line of the setting: an IPv6 address, an [`IncarnationTag`] and a database number, each with a separator.
const LINE_BYTES_MAX: usize = 39 + 1 + 16 + 1 + 2 + 1;
const _: () = assert!(CLIENTS_MAX * LINE_BYTES_MAX <= SENTINEL_CLIENTS_BYTES_MAX);

/// What a master name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Service {
    /// Any node.
    AnyNode,
    /// The node that owns the database with this number, or any node if that database is sharded.
    Database(u8),
}

impl Service {
    /// Returns all services, [`Self::AnyNode`] first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        [Self::AnyNode].into_iter().chain((0..DATABASES).map(Self::Database))
    }

    /// Returns the master name of this service. `base` is the setting `sentinel_master_name`.
    pub(super) fn name(self, base: &str) -> String {
        match self {
            Self::AnyNode => base.to_owned(),
            Self::Database(number) => format!("{base}-db{number}"),
        }
    }
}

/// The clients at one IP address that use one master name. They all have the same master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ClientGroup {
    pub(super) address: IpAddr,
    pub(super) service: Service,
}

/// A short name of one incarnation of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IncarnationTag(pub(super) u64);

impl IncarnationTag {
    pub(super) fn of(node: &NodeRef) -> Self {
        // A node that was declared dead and starts over renews only the upper half.
        Self((node.inc.0 >> 64) as u64 ^ node.inc.0 as u64)
    }
}

/// The master of each group of clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Assignments(IndexMap<ClientGroup, IncarnationTag>);

impl Assignments {
    /// Reads the value of the setting. A line that cannot be read is skipped, so that its clients are assigned anew.
    pub(super) fn decode(text: &str) -> Self {
        let entry = |line: &str| {
            let mut words = line.split(' ');
            let address = words.next()?.parse().ok()?;
            let master = IncarnationTag(u64::from_str_radix(words.next()?, 16).ok()?);
            let service = match words.next() {
                None => Service::AnyNode,
                Some(number) => Service::Database(number.parse().ok()?),
            };
            Some((ClientGroup { address, service }, master))
        };
        Self(text.lines().filter_map(entry).collect())
    }

    /// Returns the value of the setting, with one line for each group.
    pub(super) fn encode(&self) -> String {
        self.iter().fold(String::new(), |mut text, (ClientGroup { address, service }, master)| {
            let _ = match service {
                Service::AnyNode => writeln!(text, "{address} {:x}", master.0),
                Service::Database(number) => writeln!(text, "{address} {:x} {number}", master.0),
            };
            text
        })
    }

    pub(super) fn get(&self, group: ClientGroup) -> Option<IncarnationTag> {
        self.0.get(&group).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ClientGroup, IncarnationTag)> {
        self.0.iter().map(|(group, master)| (*group, *master))
    }

    /// Returns whether the table is so full that idle clients have to leave it.
    pub(super) fn is_crowded(&self) -> bool {
        self.len() > CLIENTS_MAX / 4 * 3
    }

    /// Assigns a master to a group. A full table takes no new group.
    pub(super) fn insert(&mut self, group: ClientGroup, master: IncarnationTag) {
        if self.len() < CLIENTS_MAX || self.0.contains_key(&group) {
            self.0.insert(group, master);
        }
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(ClientGroup, IncarnationTag) -> bool) {
        self.0.retain(|group, master| keeps(*group, *master));
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;

    #[test]
    fn the_setting_of_the_first_release_is_read_and_written() {
        let recorded = "10.0.0.1 ab\n::1 cd 15\n";
        assert_eq!(Assignments::decode(recorded).encode(), recorded);
    }

    #[test]
    fn a_full_table_fits_its_setting_and_displaces_no_assignment() {
        let group = |number: usize| ClientGroup {
            address: Ipv6Addr::from_bits(u128::MAX - number as u128).into(),
            service: Service::Database(15),
        };
        let master = IncarnationTag(u64::MAX);
        let mut table = Assignments::default();
        (0..CLIENTS_MAX).for_each(|number| table.insert(group(number), master));
        assert_eq!(table.encode().len(), CLIENTS_MAX * LINE_BYTES_MAX);

        let successor = IncarnationTag(1);
        table.insert(group(1), successor);
        table.insert(group(CLIENTS_MAX), master);
        let stored = [0, 1, CLIENTS_MAX].map(|it| table.get(group(it)));
        assert_eq!(stored, [Some(master), Some(successor), None]);
        assert_eq!(Assignments::decode(&table.encode()), table);
    }
}
