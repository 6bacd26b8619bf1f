//! Tests of a node that cannot reach another one.

use super::*;
use crate::reconfiguration::assignment;

impl Member {
    /// Makes `owner` the owner of every slot in this node's view, with its peer port at `peer`.
    fn give_everything(&self, owner: &Member, peer: &str) {
        let addresses =
            Addresses { peer: peer.to_owned(), ..owner.node.settings.resolved.announce.clone() };
        let node = owner.node.topology.me();
        let state = MemberState::Active;
        let slots = SlotsConfig {
            replicas: Vec::new(),
            failover: Epoch(0),
            waiting_since: None,
            slots: Slot::all().collect(),
            epoch: Epoch(2),
            owner: Some(node.clone()),
            attempt: None,
            began: Epoch::default(),
        };
        let topology = Topology {
            generation: Generation(1),
            instance: 1,
            timelines: Default::default(),
            from_version: None,
            version: 2,
            settings: Default::default(),
            replication: Default::default(),
            slots: vec![slots],
            members: MemberUpdate::All(vec![MemberInfo {
                is_persistent: false,
                is_out_of_service: false,
                is_restarting: false,
                domain: Default::default(),
                node,
                addresses,
                state,
                weight: 100,
                has_fixed_weight: false,
                maxmemory: 0,
                pid: 1,
            }]),
        };
        drop(assignment::configure(&self.node, &topology).expect("a configuration"));
    }
}

#[tokio::test]
async fn a_node_that_cannot_reach_an_owner_names_it_until_it_can() {
    let member = Member::new();
    let owner = Member::new();
    let reserved = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let peer = reserved.local_addr().expect("an address").to_string();
    drop(reserved);
    member.give_everything(&owner, &peer);
    tokio::spawn(peer::retry_unreachable(Arc::clone(&member.node)));

    let mut client = Wire::to(&member.client).await;
    client.send(&OPEN.repeat(3)).await;
    let lost = async {
        while member.node.network.unreachable.ids(&member.node.topology.view())
            != [owner.node.topology.me().id]
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, lost).await.expect("it finds out");
    let reason = member
        .node
        .network
        .unreachable
        .outage(&owner.node.topology.me())
        .expect("an outage")
        .reason;
    assert!(reason.contains("no connection from") && reason.contains("refused"), "{reason}");

    crate::server::handshake::listen(&owner.node, tcp::listen(&peer).expect("the same port"));
    client.receives(&b"$-1\r\n".repeat(3)).await;
    let is_reached =
        || member.node.network.unreachable.ids(&member.node.topology.view()).is_empty();
    super::member::until("a test passes", is_reached).await;
    let coalesced = stats::get(&member.node.stats.coalesced_reads);
    assert!(stats::get(&owner.node.stats.peer_commands_received) + coalesced >= 3);
}
