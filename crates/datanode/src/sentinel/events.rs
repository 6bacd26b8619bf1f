//! The events for one subscriber, in the formats of Redis Sentinel.
//!
//! Some clients close their connections at an event, with commands in flight. So an event is sent only if the old master has failed,
//! or has [stopped the client's connections](super::switch).

use annulet_cluster::message::MemberInfo;

use super::assignments::IncarnationTag;
use super::masters::{Masters, NamedMaster, host_and_port};

/// A message on one of Sentinel's channels.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) channel: &'static str,
    pub(super) message: String,
}

/// The masters that a subscriber had at its last update.
#[derive(Default)]
pub(super) struct Subscriber {
    /// For each service, the master and whether it was [assigned](NamedMaster::is_assigned).
    previous: Vec<(MemberInfo, bool)>,
}

impl Subscriber {
    /// Takes note of the subscriber's present masters, one for each service, and returns the events since the last call.
    pub(super) fn update(&mut self, masters: &Masters, named: &[NamedMaster<'_>]) -> Vec<Event> {
        let mut events = Vec::new();
        for ((old, was_assigned), NamedMaster { name, member, .. }) in
            self.previous.iter().zip(named)
        {
            let (host, port) = host_and_port(&old.addresses.client);
            let (new_host, new_port) = host_and_port(&member.addresses.client);
            let is_down = masters.serving(IncarnationTag::of(&old.node)).is_none();
            // node-redis listens only for this event. It needs none in a planned change, which ends with the close of its connection.
            if is_down {
                let message = format!("master {name} {host} {port}");
                events.push(Event { channel: "+sdown", message });
            }
            if is_down || *was_assigned && old.node != member.node {
                let message = format!("{name} {host} {port} {new_host} {new_port}");
                events.push(Event { channel: "+switch-master", message });
            }
        }
        self.previous = named.iter().map(|it| (it.member.clone(), it.is_assigned)).collect();
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::masters::tests::{cluster, member};

    #[test]
    fn a_subscriber_hears_of_failures_and_of_changes_of_its_assignments() {
        let mut subscriber = Subscriber::default();
        let mut events = |nodes, master, is_assigned| -> Vec<String> {
            let master = member(master);
            let named = [NamedMaster { name: "q".into(), member: &master, is_assigned }];
            let events = subscriber.update(&cluster(nodes), &named);
            events.iter().map(|it| format!("{} {}", it.channel, it.message)).collect()
        };
        assert!(events(3, 1, false).is_empty());
        assert!(events(3, 2, true).is_empty(), "node 1 has stopped no connection");
        assert!(events(3, 2, true).is_empty());
        assert_eq!(events(3, 3, true), ["+switch-master q 10.0.0.2 7001 10.0.0.3 7001"]);
        assert_eq!(
            events(1, 1, true),
            ["+sdown master q 10.0.0.3 7001", "+switch-master q 10.0.0.3 7001 10.0.0.1 7001"]
        );
    }
}
