//! The events for one subscriber, in the formats of Redis Sentinel.
//!
//! Some clients close their connections at an event, with commands in flight. So events are sent only when a node that the client may
//! use is leaving or has failed. None is sent when a database merely moves to another owner, because the old owner forwards commands.

use annulet_cluster::message::MemberInfo;

use super::assignments::IncarnationTag;
use super::masters::{Masters, NamedMaster, Service, host_and_port};

/// A message on one of Sentinel's channels.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    pub(super) message: String,
}

/// The nodes that a subscriber may be connected to.
#[derive(Default)]
pub(super) struct Subscriber {
    used: Vec<UsedNode>,
}

/// A node that has been the master of a service, and still serves.
struct UsedNode {
    service: Service,
    member: MemberInfo,
    /// Whether the subscriber was told to leave the node. Some clients ignore that, and stay.
    is_switched: bool,
    /// Whether the node was [about to leave](Masters::finishing) when it was last seen.
    is_finishing: bool,
}

impl Subscriber {
    /// Takes note of the subscriber's present masters, and returns the events since the last call.
    pub(super) fn update(&mut self, masters: &Masters, named: &[NamedMaster<'_>]) -> Vec<Event> {
        let mut events = Vec::new();
        let serves = |used: &UsedNode| masters.members.iter().any(|it| it.node == used.member.node);
        for NamedMaster { service, name, member } in named {
            self.used.retain(|it| it.service != *service || it.member.node != member.node);
            let (new_host, new_port) = host_and_port(&member.addresses.client);
            for old in self.used.iter_mut().filter(|it| it.service == *service) {
                let (host, port) = host_and_port(&old.member.addresses.client);
                // node-redis listens only for this event. It needs none in a drain, which ends with the close of its connection.
                if !serves(old) && !old.is_finishing {
                    events.push(Event {
                        channel: "+sdown",
                        message: format!("master {name} {host} {port}"),
                    });
                }
                let has_to_leave = !masters.keeps_clients(IncarnationTag::of(&old.member.node));
                if has_to_leave && !std::mem::replace(&mut old.is_switched, true) {
                    let message = format!("{name} {host} {port} {new_host} {new_port}");
                    events.push(Event { channel: "+switch-master", message });
                }
            }
            let member = (*member).clone();
            self.used.push(UsedNode {
                service: *service,
                member,
                is_switched: false,
                is_finishing: false,
            });
        }
        self.used.retain(serves);
        for used in &mut self.used {
            used.is_finishing = masters.finishing.contains(&used.member.node);
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use annulet_cluster::message::MemberState;

    use super::*;
    use crate::sentinel::masters::tests::{cluster, member};

    #[test]
    fn a_client_is_told_to_leave_a_former_owner_only_when_that_drains_or_fails() {
        let mut subscriber = Subscriber::default();
        let mut events = |masters: &Masters, owner| -> Vec<String> {
            let owner = member(owner);
            let named =
                [NamedMaster { service: Service::Database(0), name: "q".into(), member: &owner }];
            subscriber
                .update(masters, &named)
                .iter()
                .map(|it| format!("{} {}", it.channel, it.message))
                .collect()
        };
        let mut masters = cluster(3);
        assert!(events(&masters, 2).is_empty());
        assert!(events(&masters, 3).is_empty(), "node 2 forwards to the new owner");

        masters.members[1].state = MemberState::Draining;
        assert_eq!(events(&masters, 3), ["+switch-master q 10.0.0.2 7001 10.0.0.3 7001"]);
        assert!(events(&masters, 3).is_empty());

        masters.members.remove(1);
        assert_eq!(
            events(&masters, 3),
            ["+sdown master q 10.0.0.2 7001"],
            "it failed in its drain"
        );

        assert_eq!(
            events(&cluster(1), 1),
            ["+sdown master q 10.0.0.3 7001", "+switch-master q 10.0.0.3 7001 10.0.0.1 7001"]
        );

        let mut masters = cluster(2);
        masters.members[0].state = MemberState::Draining;
        masters.finishing.push(member(1).node);
        assert_eq!(events(&masters, 2), ["+switch-master q 10.0.0.1 7001 10.0.0.2 7001"]);
        masters.members.remove(0);
        assert!(events(&masters, 2).is_empty(), "it has finished its drain");
    }
}
