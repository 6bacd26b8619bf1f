//! Chooses the node that a client gets as its master.

use std::net::IpAddr;

use annulet_cluster::message::{MemberInfo, MemberState};
use annulet_ring::{DATABASES, NodeRef};

use super::assignments::{Assignments, IncarnationTag};

/// What a master name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    /// Any node.
    AnyNode,
    /// The node that owns the database with this number, or any node if that database is sharded.
    Database(u8),
}

impl Service {
    fn all() -> impl Iterator<Item = Self> {
        [Self::AnyNode].into_iter().chain((0..DATABASES).map(Self::Database))
    }

    /// Returns the master name of this service. `base` is the setting `sentinel_master_name`.
    fn name(self, base: &str) -> String {
        match self {
            Self::AnyNode => base.to_owned(),
            Self::Database(number) => format!("{base}-db{number}"),
        }
    }
}

/// Returns the host and the port of an announced address. Sentinel writes an IPv6 address without brackets.
pub(super) fn host_and_port(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.trim_matches(['[', ']']), port)
}

/// Returns the id of a node in replies and events: 40 hexadecimal digits, which change when it restarts.
pub(super) fn run_id(node: &NodeRef) -> String {
    format!("{:040x}", IncarnationTag::of(node).0)
}

/// Returns whether a member neither drains nor is about to restart.
pub(super) fn is_staying(member: &MemberInfo) -> bool {
    matches!(member.state, MemberState::Joining | MemberState::Active) && !member.is_restarting
}

/// The present master of a client for one service.
pub(super) struct NamedMaster<'a> {
    pub(super) service: Service,
    pub(super) name: String,
    pub(super) member: &'a MemberInfo,
}

/// The cluster as the Sentinel port sees it at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Masters {
    /// The members that serve clients now, also those that are leaving. It is empty while this node is cut off from its cluster.
    pub(super) members: Vec<MemberInfo>,
    /// The members that drain or restart and own no slot any more. They are about to close their clients and to leave.
    pub(super) finishing: Vec<NodeRef>,
    /// The owner of each unsharded database, by its number.
    pub(super) database_owners: Vec<Option<NodeRef>>,
    /// The assignments that the NameNode has stored.
    pub(super) stored: Assignments,
    /// The version of the setting with `stored`.
    pub(super) stored_version: u64,
}

impl Masters {
    /// Returns the master of a client, or `None` if no member serves clients. `unstored` is the master that this node has
    /// already named to the client, if the NameNode has not stored that yet.
    pub(super) fn choose(
        &self,
        service: Service,
        client: IpAddr,
        unstored: Option<IncarnationTag>,
    ) -> Option<&MemberInfo> {
        let owner = match service {
            Service::AnyNode => None,
            Service::Database(number) => self.database_owners.get(usize::from(number))?.as_ref(),
        };
        let stored = self.stored.get(client);
        let candidates = self.members.iter();
        // An owner that drains is named until the database has moved, so that its clients move only once.
        if let Some(owner) = candidates.clone().find(|it| owner == Some(&it.node)) {
            return Some(owner);
        }
        // The criteria are in order of priority.
        candidates.max_by_key(|member| {
            let tag = Some(IncarnationTag::of(&member.node));
            (
                is_staying(member),
                tag == stored,
                tag == unstored,
                // A node that joins may not have opened its ports yet.
                member.state == MemberState::Active,
                rendezvous_score(client, member),
            )
        })
    }

    /// Returns the masters of a client for all services. `base` is the setting `sentinel_master_name`.
    pub(super) fn named(
        &self,
        base: &str,
        client: IpAddr,
        unstored: Option<IncarnationTag>,
    ) -> Vec<NamedMaster<'_>> {
        let named = |service: Service| {
            let member = self.choose(service, client, unstored)?;
            Some(NamedMaster { service, name: service.name(base), member })
        };
        Service::all().filter_map(named).collect()
    }

    /// Returns whether the clients of an incarnation can stay with it.
    pub(super) fn keeps_clients(&self, master: IncarnationTag) -> bool {
        self.members.iter().any(|it| IncarnationTag::of(&it.node) == master && is_staying(it))
    }
}

/// Returns the score of a member for rendezvous hashing: a client gets the member with the highest score. All nodes compute the same one.
fn rendezvous_score(client: IpAddr, member: &MemberInfo) -> u64 {
    let address = match client {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let bytes = member.node.id.as_str().bytes().chain(address.octets());
    // The further rounds spread the last byte, in which neighbouring addresses differ.
    let bytes = bytes.chain([0; 3]);
    bytes.fold(0, |hash: u64, byte| {
        // Multiplicative hashing by the golden ratio. The shift lets the high bits take part in the next round.
        let product = (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ product >> 32
    })
}

#[cfg(test)]
pub(super) mod tests {
    use annulet_ring::{FailureDomain, Incarnation, NodeId};

    use super::*;
    use crate::Config;

    /// Returns an active member whose host is `10.0.0.NUMBER`.
    pub(in crate::sentinel) fn member(number: u8) -> MemberInfo {
        let config = Config {
            listen: format!("10.0.0.{number}:7001"),
            sentinel_listen: Some(format!("10.0.0.{number}:26379")),
            ..Config::default()
        };
        let addresses = config.resolve().expect("usable").announce;
        let id = NodeId::new(&addresses.client).expect("an id");
        MemberInfo {
            node: NodeRef { id, inc: Incarnation(number.into()) },
            addresses,
            state: MemberState::Active,
            weight: 100,
            domain: FailureDomain::default(),
            pid: 1,
            is_persistent: false,
            is_out_of_service: false,
            is_restarting: false,
        }
    }

    /// Returns a cluster of the members from 1 on, in which the first one owns all databases.
    pub(in crate::sentinel) fn cluster(nodes: u8) -> Masters {
        Masters {
            members: (1..=nodes).map(member).collect(),
            database_owners: vec![Some(member(1).node); DATABASES.into()],
            ..Masters::default()
        }
    }

    fn clients() -> impl Iterator<Item = IpAddr> {
        (0..100_u32).map(|number| IpAddr::from((0x0a01_0000 + number).to_be_bytes()))
    }

    fn chosen(masters: &Masters, service: Service, client: IpAddr) -> u128 {
        masters.choose(service, client, None).expect("a master").node.inc.0
    }

    #[test]
    fn the_addresses_of_each_subnet_are_spread_evenly() {
        let masters = cluster(3);
        for subnet in 0..=255 {
            let mut counts = [0; 3];
            for host in 1..=150 {
                counts[chosen(&masters, Service::AnyNode, [10, 244, subnet, host].into())
                    as usize
                    - 1] += 1;
            }
            assert!(counts.iter().all(|count| (27..=73).contains(count)), "{subnet}: {counts:?}");
        }
    }

    #[test]
    fn an_assigned_client_moves_only_when_its_master_leaves() {
        let mut masters = cluster(3);
        let client = clients().find(|it| chosen(&masters, Service::AnyNode, *it) == 3).unwrap();
        let [first, second] = [1, 2].map(|number| IncarnationTag::of(&member(number).node));
        let with_unstored =
            |masters: &Masters| masters.choose(Service::AnyNode, client, Some(second)).cloned();
        assert_eq!(with_unstored(&masters), Some(member(2)));
        masters.stored.insert(client, first);
        assert_eq!(with_unstored(&masters), Some(member(1)), "the stored master wins a race");

        masters.members[0].is_restarting = true;
        assert_eq!(chosen(&masters, Service::AnyNode, client), 3);
        masters.members[2].state = MemberState::Joining;
        assert_eq!(chosen(&masters, Service::AnyNode, client), 2);
        masters.members.truncate(1);
        assert_eq!(
            chosen(&masters, Service::AnyNode, client),
            1,
            "the last node is named to its end"
        );
    }

    #[test]
    fn a_database_leads_to_its_owner_for_as_long_as_that_serves() {
        let mut masters = cluster(3);
        masters.members[0].state = MemberState::Draining;
        assert!(clients().all(|client| chosen(&masters, Service::Database(5), client) == 1));

        masters.members.drain(..2);
        assert!(clients().all(|client| chosen(&masters, Service::Database(5), client) == 3));
    }

    #[test]
    fn an_ipv6_host_has_no_brackets() {
        assert_eq!(host_and_port("[::1]:7001"), ("::1", "7001"));
    }
}
