//! Appends unique words to strings and lists: the final value is the history of the key. Pipelines contain other
//! requests, too, to check that each gets its own reply.

use std::rc::Rc;
use std::time::Duration;

use annulet_net::sim::Random;

use super::stable_keys::{STABLE_KEYS, stable_key};
use super::{APPEND_KEYS, append_key, appending, library, outcome, think};
use crate::history::Outcome;
use crate::raw_client::{RawClient, RawReply};
use crate::world::{SimCluster, node_name};

/// The largest number of requests in a pipeline.
const PIPELINE_REQUESTS_MAX: u64 = 12;
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Sends one request at a time through the client library.
pub(crate) async fn by_library(world: Rc<SimCluster>, host: u32) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let Some(client) = library(&world, &world.namenode_addresses()).await else { return Ok(()) };
    let mut count = 0;
    while !world.stop.get() {
        count += 1;
        let key = append_key(random.below(APPEND_KEYS));
        let word = format!("{host}.{count};");
        let op = world.history.borrow_mut().invoke("APPEND", &key, &word);
        let result = client.cmd([appending(&key), &key, &word]).await;
        world.history.borrow_mut().end(op, outcome(result));
        think(&mut random, 10).await;
    }
    Ok(())
}

/// Sends pipelines to the client port of one node after another, with pauses of up to `think_ms_max` between them.
pub(crate) async fn by_pipeline(
    world: Rc<SimCluster>,
    host: u32,
    think_ms_max: u64,
) -> turmoil::Result {
    world.boot_client(host);
    let mut random = Random::new(world.seed, u64::from(host));
    let mut count = 0;
    while !world.stop.get() {
        let node = node_name(world.choose_entry_node(&mut random));
        match RawClient::connect(&format!("{node}:7001")).await {
            Ok(mut wire) => {
                // Some pipelines on one connection, then on another.
                for _ in 0..20 + random.below(100) {
                    if world.stop.get()
                        || !pipeline(&world, &mut random, &mut wire, host, &mut count).await
                    {
                        break;
                    }
                    think(&mut random, think_ms_max).await;
                }
            }
            Err(error) => tracing::debug!(%node, %error, "no connection"),
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
    Ok(())
}

/// An expected reply of a pipeline.
enum ExpectedReply {
    /// To this operation of the history.
    Op(usize),
    /// To ECHO, with this text.
    Words(String),
}

/// Sends one pipeline. False: the connection is unusable.
async fn pipeline(
    world: &Rc<SimCluster>,
    random: &mut Random,
    wire: &mut RawClient,
    host: u32,
    count: &mut u64,
) -> bool {
    let mut due = Vec::new();
    let mut requests = Vec::new();
    for _ in 0..1 + random.below(PIPELINE_REQUESTS_MAX) {
        *count += 1;
        let word = format!("{host}.{count};");
        let key = append_key(random.below(APPEND_KEYS));
        let stable_since = stable_key(random.below(STABLE_KEYS));
        let request = match random.below(10) {
            // Runs at once, but must be answered after earlier requests.
            0 => vec!["ECHO".to_owned(), word.clone()],
            1..3 => vec!["GET".to_owned(), stable_since],
            _ => vec![appending(&key).to_owned(), key, word.clone()],
        };
        due.push(match request.as_slice() {
            [_, key, word] => {
                ExpectedReply::Op(world.history.borrow_mut().invoke("APPEND", key, word))
            }
            [command, key] if command == "GET" => {
                ExpectedReply::Op(world.history.borrow_mut().invoke("GET", key, ""))
            }
            _ => ExpectedReply::Words(word),
        });
        requests.push(request);
    }
    let mut failure = wire.send(&requests).await.err();
    for due in due {
        let answer = match &failure {
            Some(reason) => Err(reason.clone()),
            None => wire.receive().await.inspect_err(|reason| failure = Some(reason.clone())),
        };
        world.note_answer(wire, &answer);
        match (due, answer) {
            (ExpectedReply::Op(op), answer) => {
                let outcome = answer.map_or_else(Outcome::Unknown, RawReply::outcome);
                world.history.borrow_mut().end(op, outcome);
            }
            (ExpectedReply::Words(word), Ok(answer))
                if answer != RawReply::Bulk(word.clone().into_bytes()) =>
            {
                world.report_violation(format!("I18: ECHO {word} is answered {answer:?}"));
            }
            (ExpectedReply::Words(_), _) => {}
        }
    }
    failure.is_none()
}
