//! The replies to SENTINEL, ROLE and INFO. They show addresses, and nothing else about the cluster.

use std::fmt::Write as _;

use annulet_cluster::message::MemberInfo;
use annulet_commands::REDIS_VERSION;
use annulet_resp::{Args, Error, Reply, typed};
use annulet_ring::NodeRef;

use super::masters::{Masters, NamedMaster, host_and_port, run_id};

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> ...]. Subcommands are:",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the host and the port of the node that this client should use.",
    "MASTER <master-name>",
    "    Describe that node.",
    "MASTERS",
    "    Describe the node of each master name.",
    "SENTINELS <master-name>",
    "    List the Sentinel ports of the other nodes.",
    "REPLICAS <master-name>",
    "    Return an empty list: replicas serve no clients.",
    "CKQUORUM <master-name>",
    "    Check that this node has a link to the NameNode, which decides failovers.",
    "MYID",
    "    Return the id of this Sentinel.",
    "HELP",
    "    Print this help.",
];

/// What one client is told at one moment.
pub(super) struct ClientView<'a> {
    pub(super) masters: &'a Masters,
    pub(super) named: Vec<NamedMaster<'a>>,
    /// The node of this Sentinel port.
    pub(super) me: NodeRef,
    pub(super) has_namenode: bool,
}

impl ClientView<'_> {
    /// Answers SENTINEL. The subcommands with "primary" in their names are Valkey's.
    pub(super) fn sentinel(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
        let subcommand = args.get(1).ok_or(Error::WrongArity { command: "sentinel" })?;
        let expect = |count: usize, command| match args.len() == count {
            true => Ok(()),
            false => Err(Error::WrongArity { command }),
        };
        match subcommand.to_ascii_lowercase().as_slice() {
            b"get-master-addr-by-name" | b"get-primary-addr-by-name" => {
                expect(3, "sentinel|get-master-addr-by-name")?;
                match self.find(args.at(2)) {
                    Ok(master) => {
                        let (host, port) = host_and_port(&master.member.addresses.client);
                        reply.array(2);
                        reply.bulk(host.as_bytes());
                        reply.bulk(port.as_bytes());
                    }
                    Err(_) => reply.null_array(),
                }
            }
            b"master" | b"primary" => {
                expect(3, "sentinel|master")?;
                self.describe_master(self.find(args.at(2))?, reply);
            }
            b"masters" | b"primaries" => {
                expect(2, "sentinel|masters")?;
                reply.array(self.named.len());
                self.named.iter().for_each(|master| self.describe_master(master, reply));
            }
            b"sentinels" => {
                expect(3, "sentinel|sentinels")?;
                self.find(args.at(2))?;
                reply.array(self.other_sentinels().count());
                for other in self.other_sentinels() {
                    let name = run_id(&other.node);
                    describe(
                        &name,
                        &other.addresses.sentinel,
                        other,
                        &[("flags", "sentinel")],
                        reply,
                    );
                }
            }
            b"replicas" | b"slaves" => {
                expect(3, "sentinel|replicas")?;
                self.find(args.at(2))?;
                reply.array(0);
            }
            b"ckquorum" => {
                expect(3, "sentinel|ckquorum")?;
                self.find(args.at(2))?;
                if !self.has_namenode {
                    let text = "NOQUORUM This node cannot reach a NameNode, and only a NameNode can decide a failover";
                    return Err(Error::Other(text.to_owned()));
                }
                let count = self.other_sentinels().count() + 1;
                reply.simple(&format!(
                    "OK {count} usable Sentinels. The NameNode can decide a failover"
                ));
            }
            b"myid" => {
                expect(2, "sentinel|myid")?;
                reply.bulk(run_id(&self.me).as_bytes());
            }
            b"pending-scripts" => reply.array(0),
            b"help" => {
                reply.array(HELP.len());
                HELP.iter().for_each(|line| reply.simple(line));
            }
            other => {
                let reason = refusal(other)
                    .ok_or_else(|| Error::unknown_subcommand("sentinel", subcommand))?;
                let name = typed(other).to_ascii_uppercase();
                return Err(Error::Other(format!(
                    "ERR SENTINEL {name} is not supported. {reason}"
                )));
            }
        }
        Ok(())
    }

    /// Answers ROLE.
    pub(super) fn role(&self, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(self.named.len());
        self.named.iter().for_each(|master| reply.bulk(master.name.as_bytes()));
    }

    /// Answers INFO, whatever sections it asks for.
    pub(super) fn info(&self, unstored_clients: usize, reply: &mut Reply<'_>) {
        let mut text = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_unstored_clients:{unstored_clients}\r\n",
            run_id(&self.me),
            self.named.len()
        );
        let sentinels = self.other_sentinels().count() + 1;
        for (index, NamedMaster { name, member, .. }) in self.named.iter().enumerate() {
            let address = &member.addresses.client;
            let _ = write!(
                text,
                "master{index}:name={name},status=ok,address={address},slaves=0,sentinels={sentinels}\r\n"
            );
        }
        reply.verbatim("txt", &text);
    }

    fn find(&self, name: &[u8]) -> Result<&NamedMaster<'_>, Error> {
        let found = self.named.iter().find(|master| master.name.as_bytes() == name);
        found.ok_or_else(|| Error::Other("ERR No such master with that name".to_owned()))
    }

    fn other_sentinels(&self) -> impl Iterator<Item = &MemberInfo> {
        self.masters
            .members
            .iter()
            .filter(|it| it.node != self.me && !it.addresses.sentinel.is_empty())
    }

    fn describe_master(&self, master: &NamedMaster<'_>, reply: &mut Reply<'_>) {
        let others = self.other_sentinels().count().to_string();
        let fields = [
            ("flags", "master"),
            ("role-reported", "master"),
            ("num-slaves", "0"),
            ("num-other-sentinels", &others),
            ("quorum", "1"),
        ];
        describe(&master.name, &master.member.addresses.client, master.member, &fields, reply);
    }
}

/// Writes the map that describes a master or another Sentinel, with the `further` fields of its kind.
fn describe(
    name: &str,
    address: &str,
    member: &MemberInfo,
    further: &[(&str, &str)],
    reply: &mut Reply<'_>,
) {
    let (host, port) = host_and_port(address);
    let id = run_id(&member.node);
    let common = [("name", name), ("ip", host), ("port", port), ("runid", &id)];
    reply.map(common.len() + further.len());
    for (field, value) in common.iter().chain(further) {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// Returns why a subcommand of Redis Sentinel is refused, or `None` if Redis has no such subcommand. The name is in lower case.
fn refusal(subcommand: &[u8]) -> Option<&'static str> {
    Some(match subcommand {
        b"failover" => {
            "The NameNode decides failovers; to move clients and keys off a node, use \"annulet drain\""
        }
        b"monitor" | b"remove" | b"reset" => {
            "The masters are the nodes of this cluster; start a node to add it, or use \"annulet drain\" to remove it"
        }
        b"set" | b"config" | b"flushconfig" | b"debug" | b"simulate-failure" => {
            "This port has no state of its own; change the sentinel_* settings of the DataNode, and restart it"
        }
        b"is-master-down-by-addr" | b"info-cache" => {
            "The NameNode monitors the nodes, and no Sentinel takes part; see \"annulet status\""
        }
        _ => return None,
    })
}
