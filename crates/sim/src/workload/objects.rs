//! Pipelines of commands on objects of all types, in sharded and unsharded databases. They go to a random node, which
//! mostly does not own the keys.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::{self, Random};

use super::think;
use crate::object::ObjectKind;
use crate::object::{Command, Object};
use crate::raw_client::{RawClient, RawReply};
use crate::world::SimCluster;

/// Number of concurrent clients. They share a host, since every host costs time in each step of the simulation.
const CLIENTS: u32 = 5;
/// All clients prefer the same object for this long, so that their operations overlap.
const CONTENTION_PERIOD_MS: u64 = 100;
/// Percentage of pipelines that go to the preferred object.
const CONTENTION_PERCENT: u64 = 60;
/// The stream of random numbers for the preferred objects.
const CONTENTION_STREAM: u64 = 0xc0_7e57;
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Runs the clients until the run stops them.
pub(crate) async fn use_objects(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    run_clients(world, host, Object::all()).await
}

/// Runs clients of the database whose mode is switched, until the run stops them.
pub(crate) async fn use_switched_objects(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    run_clients(world, host, Object::switched()).await
}

async fn run_clients(world: Rc<SimCluster>, host: u32, objects: Vec<Object>) -> turmoil::Result {
    world.boot_client(host);
    let spawn =
        |number| tokio::task::spawn_local(client(Rc::clone(&world), host, number, objects.clone()));
    for client in (0..CLIENTS).map(spawn).collect::<Vec<_>>() {
        client.await?;
    }
    Ok(())
}

/// Reads every object through `node` once the cluster is settled, so that no lost write goes unnoticed.
pub(crate) async fn read_objects(world: &SimCluster, node: &str) -> Result<(), String> {
    let mut client = ObjectClient::open(node).await?;
    for object in [Object::all(), Object::switched()].concat() {
        let replies = client.pipeline(world, object, &[Command::read(object.kind)]).await?;
        if let [RawReply::Error(error)] = replies.as_slice() {
            world.report_violation(format!("I25: {object} could not be read in the end: {error}"));
        }
    }
    Ok(())
}

async fn client(world: Rc<SimCluster>, host: u32, number: u32, objects: Vec<Object>) {
    let mut random = Random::new(world.seed, (u64::from(number) << 32) | u64::from(host));
    while !world.stop.get() {
        if let Err(error) = session(&world, &mut random, number.into(), &objects).await {
            tracing::debug!(number, %error, "the connection is unusable");
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}

/// Sends some pipelines through one node.
async fn session(
    world: &SimCluster,
    random: &mut Random,
    holder: i64,
    objects: &[Object],
) -> Result<(), String> {
    let nodes = world.started_nodes();
    let node = &nodes[random.below(nodes.len() as u64) as usize];
    let mut client = ObjectClient::open(node).await?;
    for _ in 0..10 + random.below(60) {
        if world.stop.get() {
            break;
        }
        let period = sim::elapsed().as_millis() as u64 / CONTENTION_PERIOD_MS;
        let choice = match random.percent(CONTENTION_PERCENT) {
            true => Random::new(world.seed ^ CONTENTION_STREAM, period).next_u64(),
            false => random.next_u64(),
        };
        let object = objects[(choice % objects.len() as u64) as usize];
        // The id that the first operation will get makes the values unique.
        let value = world.objects.borrow().operations.len() as i64;
        let read = Command::read(object.kind);
        let [first, second] =
            [value, value + 1].map(|value| Command::random(object.kind, random, holder, value));
        let commands = match random.below(10) {
            _ if object.kind == ObjectKind::Spread && random.percent(40) => {
                Command::random_pipeline(random)
            }
            0..3 => vec![first],
            // These reads are coalesced.
            3 => vec![Command::read(object.kind), read],
            // A read that is retried must not see the write behind it.
            4..7 => vec![read, second],
            7 => vec![first, read],
            _ => vec![first, second, read],
        };
        client.pipeline(world, object, &commands).await?;
        think(random, 40).await;
    }
    Ok(())
}

/// The connection of one client, which selects the database of each object that it uses.
struct ObjectClient {
    connection: RawClient,
    /// The number of the selected database.
    database: u8,
}

impl ObjectClient {
    async fn open(node: &str) -> Result<Self, String> {
        Ok(Self { connection: RawClient::connect(&format!("{node}:7001")).await?, database: 0 })
    }

    /// Sends commands in one write, records them in the history and returns their replies. After an error the
    /// connection is unusable, and the outcome of the unanswered commands is unknown.
    async fn pipeline(
        &mut self,
        world: &SimCluster,
        object: Object,
        commands: &[Command],
    ) -> Result<Vec<RawReply>, String> {
        let key = object.key();
        let mut requests: Vec<_> = commands.iter().map(|command| command.requests(&key)).collect();
        let Self { connection, database } = self;
        if *database != object.database {
            *database = object.database;
            requests[0].insert(0, vec!["SELECT".to_owned(), database.to_string()]);
        }
        let first = world.objects.borrow_mut().invoke(object, commands, sim::elapsed());
        connection.send(&requests.concat()).await?;
        let mut replies = Vec::new();
        for (id, requests) in (first..).zip(&requests) {
            // SELECT, MULTI and queued commands.
            for request in &requests[..requests.len() - 1] {
                let reply = connection.receive().await?;
                // A queued command that is refused aborts its transaction.
                let is_refused = matches!(&reply, RawReply::Error(it) if ["LOADING", "CLUSTERDOWN", "OOM"].iter().any(|code| it.starts_with(code)))
                    && !matches!(request[0].as_str(), "SELECT" | "MULTI");
                if !matches!(reply, RawReply::Simple(_)) && !is_refused {
                    world.report_violation(format!("I18: {request:?} is answered {reply}"));
                }
            }
            let answer = connection.receive().await;
            world.note_answer(connection, &answer);
            let reply = answer?;
            world.objects.borrow_mut().end(id, reply.clone(), sim::elapsed());
            replies.push(reply);
        }
        Ok(replies)
    }
}
