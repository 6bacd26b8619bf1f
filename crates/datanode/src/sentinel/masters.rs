//! Chooses the node that a client gets as its master.

use std::net::IpAddr;
use std::sync::Arc;

use annulet_cluster::message::{MemberInfo, MemberState};
use annulet_cluster::settings::SENTINEL_CLIENTS;
use annulet_ring::{DATABASES, NodeRef};
use annulet_store::Db;

use super::assignments::{Assignments, ClientGroup, IncarnationTag, Service};
use crate::node::Node;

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
fn is_staying(member: &MemberInfo) -> bool {
    matches!(member.state, MemberState::Joining | MemberState::Active) && !member.is_restarting
}

/// The present master of a client for one service.
pub(super) struct NamedMaster<'a> {
    pub(super) name: String,
    pub(super) member: &'a MemberInfo,
    /// Whether a client at this address has asked for the name, so that the master is an assignment.
    pub(super) is_assigned: bool,
}

/// What the NameNode has published, as far as it matters to Sentinel clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Masters {
    /// The members that serve clients now, also those that are leaving. It is empty while this node is cut off from its cluster.
    pub(super) members: Vec<MemberInfo>,
    /// The owner of each unsharded database, by its number.
    database_owners: Vec<Option<NodeRef>>,
    /// The assignments that the NameNode has stored.
    pub(super) stored: Arc<Assignments>,
    /// The version of the setting with `stored`.
    pub(super) stored_version: u64,
}

impl Masters {
    /// Reads the latest state that a node knows. The table of `before` is reused if it is still current.
    pub(super) fn read(node: &Node, before: &Self) -> Self {
        let view = node.topology.view();
        let settings = view.settings();
        let unavailable = node.network.unavailable.lock().clone().unwrap_or_default();
        let members = view.members_in_service().filter(|it| !unavailable.contains(&it.node.id));
        let sharded = settings.sharded_databases();
        let owner = |number| view.owner(Db::select(number, sharded)?.slot()?).cloned();
        let stored_version = settings.version_of(SENTINEL_CLIENTS);
        let stored = match before.stored_version == stored_version {
            true => Arc::clone(&before.stored),
            false => {
                Arc::new(Assignments::decode(settings.get(SENTINEL_CLIENTS).unwrap_or_default()))
            }
        };
        Self {
            members: members.cloned().collect(),
            database_owners: (0..DATABASES).map(owner).collect(),
            stored,
            stored_version,
        }
    }

    /// Returns the member with this tag, if it serves clients.
    pub(super) fn serving(&self, tag: IncarnationTag) -> Option<&MemberInfo> {
        self.members.iter().find(|it| IncarnationTag::of(&it.node) == tag)
    }

    /// Returns the master that a group was assigned, if that still serves. `unstored` is the master that this node has named to the
    /// group. It counts only if the NameNode has stored no other.
    pub(super) fn assigned(
        &self,
        group: ClientGroup,
        unstored: Option<IncarnationTag>,
    ) -> Option<&MemberInfo> {
        [self.stored.get(group), unstored].into_iter().flatten().find_map(|tag| self.serving(tag))
    }

    /// Returns the best master for a group, or `None` if no member serves clients. Among equally good members, `favourite` wins.
    pub(super) fn best(
        &self,
        group: ClientGroup,
        favourite: Option<IncarnationTag>,
    ) -> Option<&MemberInfo> {
        let owner = match group.service {
            Service::AnyNode => None,
            Service::Database(number) => self.database_owners.get(usize::from(number))?.as_ref(),
        };
        // The criteria are in order of priority.
        self.members.iter().max_by_key(|member| {
            (
                // An owner that drains is named until the database has moved, so that its clients move only once.
                owner == Some(&member.node),
                is_staying(member),
                favourite == Some(IncarnationTag::of(&member.node)),
                // A node that joins may not have opened its ports yet.
                member.state == MemberState::Active,
                rendezvous_score(group.address, member),
            )
        })
    }

    /// Returns the node to which `master` has to pass a group on. Returns `None` if the group can stay, or if `master` does not serve.
    pub(super) fn successor(
        &self,
        group: ClientGroup,
        master: IncarnationTag,
    ) -> Option<IncarnationTag> {
        self.serving(master)?;
        let best = IncarnationTag::of(&self.best(group, Some(master))?.node);
        (best != master).then_some(best)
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
            has_fixed_weight: false,
            maxmemory: 0,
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

    fn tag(number: u8) -> IncarnationTag {
        IncarnationTag::of(&member(number).node)
    }

    fn chosen(masters: &Masters, service: Service, address: IpAddr) -> u128 {
        masters.best(ClientGroup { address, service }, None).expect("a master").node.inc.0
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
    fn an_assignment_holds_for_as_long_as_its_master_serves() {
        let mut masters = cluster(3);
        let group = ClientGroup { address: [10, 1, 0, 1].into(), service: Service::AnyNode };
        assert_eq!(masters.assigned(group, Some(tag(2))), Some(&member(2)));
        Arc::make_mut(&mut masters.stored).insert(group, tag(1));
        assert_eq!(masters.assigned(group, Some(tag(2))), Some(&member(1)), "the stored one wins");

        masters.members[0].state = MemberState::Draining;
        assert_eq!(masters.assigned(group, None), Some(&masters.members[0]));
        masters.members.remove(0);
        assert_eq!(masters.assigned(group, None), None);
    }

    #[test]
    fn a_master_passes_clients_on_only_when_it_leaves_or_their_database_has_moved() {
        let mut masters = cluster(3);
        let address = clients().find(|it| chosen(&masters, Service::AnyNode, *it) == 3).unwrap();
        let [plain, database] = [Service::AnyNode, Service::Database(5)]
            .map(|service| ClientGroup { address, service });
        assert_eq!(masters.successor(plain, tag(1)), None);
        assert_eq!(masters.successor(database, tag(2)), Some(tag(1)));

        masters.members[0].is_restarting = true;
        assert_eq!(masters.successor(plain, tag(1)), Some(tag(3)));
        assert_eq!(masters.successor(database, tag(1)), None);
        masters.members[2].state = MemberState::Joining;
        assert_eq!(masters.successor(plain, tag(1)), Some(tag(2)));
        masters.members.truncate(1);
        assert_eq!(masters.successor(plain, tag(1)), None, "the last node is named to its end");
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
