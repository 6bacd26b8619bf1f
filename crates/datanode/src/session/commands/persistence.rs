//! Runs SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE. On a cluster port they concern only this node, and on a client port all
//! nodes.

use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_commands::{Mode, SaveAction};
use annulet_resp::{Error, Reply, Version};
use bytes::BytesMut;

use crate::peer::requests::DiskRequest;
use crate::session::connection::state::ConnectionState;

/// The interval at which SAVE asks the nodes whether their snapshots are complete.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs SAVE, BGSAVE, BGREWRITEAOF or LASTSAVE on all nodes, or only on this node for a client of the Redis Cluster port. Returns the
/// prepared reply `out`. For LASTSAVE it is replaced by the oldest save time among the nodes.
pub(crate) async fn run(
    shared: &ConnectionState,
    action: SaveAction,
    mut out: BytesMut,
) -> Result<BytesMut, Error> {
    let view = shared.node.topology.view();
    let me = shared.node.topology.me();
    let members: Vec<_> = view
        .members_in_service()
        .filter(|it| shared.mode != Mode::Cluster || it.node == me)
        .collect();
    let without_disk = members.iter().find(|it| !it.is_persistent);
    if action == SaveAction::LastSave && (without_disk.is_some() || members.is_empty()) {
        return Ok(out);
    }
    if let Some(member) = without_disk {
        return Err(Error::Other(format!(
            "ERR the node {} has no data directory; start it with --data-dir, or use \"annulet backup\"",
            member.node.id
        )));
    }
    let ask_all = async |request| {
        let peers = shared.peers();
        let replies = peers.ask_members(&members, request, peers.usual_deadline()).await;
        let unreachable = |member: &MemberInfo| {
            Error::Other(format!(
                "ERR the node {} does not answer; check it with \"annulet status\", and try again",
                member.node.id
            ))
        };
        members
            .iter()
            .zip(replies)
            .map(|(member, reply)| reply.ok().flatten().ok_or_else(|| unreachable(member)))
            .collect::<Result<Vec<_>, _>>()
    };
    let started = ask_all(if action == SaveAction::LastSave {
        DiskRequest::Status
    } else {
        DiskRequest::Save
    })
    .await?;
    match action {
        SaveAction::Start => {}
        SaveAction::LastSave => {
            out.clear();
            Reply::new(&mut out, Version::Resp2)
                .integer(started.iter().map(|it| it.saved_at_s).min().unwrap_or(0) as i64);
        }
        SaveAction::StartAndWait => loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut is_done = true;
            for ((member, first), now) in
                members.iter().zip(&started).zip(ask_all(DiskRequest::Status).await?)
            {
                if now.ended >= first.requested && now.succeeded < first.requested {
                    return Err(Error::Other(format!(
                        "ERR the snapshot of the node {} has failed; its log says why",
                        member.node.id
                    )));
                }
                is_done &= now.succeeded >= first.requested;
            }
            if is_done {
                break;
            }
        },
    }
    Ok(out)
}
