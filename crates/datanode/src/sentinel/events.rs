//! The events for one subscriber, in the formats of Redis Sentinel.
//!
//! Some clients close their connections at an event, with commands in flight. So events are sent only when a node that the client may
//! use is leaving or has failed. None is sent when a database merely moves to another owner, because the old owner forwards commands.

use annulet_cluster::message::MemberInfo;

use super::assignments::IncarnationTag;
use super::masters::{Masters, NamedMaster, Service, host_and_port, is_staying};

/// A message on one of Sentinel's channels.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    pub(super) message: String,
}

/// The nodes that a subscriber may be connected to.
#[derive(Default)]
pub(super) struct Subscriber {
    /// Each node that has been the master of a service, until the subscriber is told to leave it.
    used: Vec<(Service, MemberInfo)>,
}

impl Subscriber {
    /// Takes note of the subscriber's present masters, and returns the events since the last call.
    pub(super) fn update(&mut self, masters: &Masters, named: &[NamedMaster<'_>]) -> Vec<Event> {
        for (_, used) in &mut self.used {
            if let Some(present) = masters.members.iter().find(|it| it.node == used.node) {
                used.clone_from(present);
            }
        }
        let mut events = Vec::new();
        for NamedMaster { service, name, member } in named {
            let (new_host, new_port) = host_and_port(service.address(member));
            let has_to_leave = |(used_for, old): &mut (Service, MemberInfo)| {
                used_for == service
                    && old.node != member.node
                    && !masters.keeps_clients(IncarnationTag::of(&old.node))
            };
            for (_, old) in self.used.extract_if(.., has_to_leave) {
                let (host, port) = host_and_port(service.address(&old));
                // The node has failed, since it was not leaving when it was last seen.
                // node-redis listens only for this event. It needs none in a drain, which ends with the close of its connection.
                if is_staying(&old) {
                    events.push(Event {
                        channel: "+sdown",
                        message: format!("master {name} {host} {port}"),
                    });
                }
                let message = format!("{name} {host} {port} {new_host} {new_port}");
                events.push(Event { channel: "+switch-master", message });
            }
            if !self.used.iter().any(|(used_for, it)| used_for == service && it.node == member.node)
            {
                self.used.push((*service, (*member).clone()));
            }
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
        assert_eq!(events(&masters, 3), ["+switch-master q 10.0.0.2 7401 10.0.0.3 7401"]);
        assert!(events(&masters, 3).is_empty());

        assert_eq!(
            events(&cluster(1), 1),
            ["+sdown master q 10.0.0.3 7401", "+switch-master q 10.0.0.3 7401 10.0.0.1 7401"]
        );
    }
}
