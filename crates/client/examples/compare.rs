//! The load of `scripts/bench client`: tasks that each SET and GET a key of their own, with this client or with redis-rs.
//!
//! `compare annulet|redis-rs URL TASKS ROUNDS VALUE_BYTES`

use std::error::Error;

use annulet_client::Client;
use annulet_client::redis::{self, AsyncCommands};
use tokio::task::JoinSet;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments == ["--version"] {
        println!("the redis-rs that Cargo.lock names");
        return Ok(());
    }
    let [library, url, tasks, rounds, value_bytes] = &arguments[..] else {
        return Err("usage: compare annulet|redis-rs URL TASKS ROUNDS VALUE_BYTES".into());
    };
    let rounds: usize = rounds.parse()?;
    let value = vec![b'v'; value_bytes.parse()?];
    let loads = (0..tasks.parse()?).map(|task: usize| (format!("key:{task}"), value.clone()));
    let mut running: JoinSet<Outcome> = JoinSet::new();
    if library == "annulet" {
        let client = Client::connect(url.as_str()).await?;
        for (key, value) in loads {
            let client = client.clone();
            running.spawn(async move {
                for _ in 0..rounds {
                    client.set(&key, &value).await?;
                    assert_eq!(client.get(&key).await?.as_deref(), Some(&value[..]));
                }
                Ok(())
            });
        }
    } else {
        let client = redis::Client::open(url.as_str())?.get_multiplexed_async_connection().await?;
        for (key, value) in loads {
            let mut client = client.clone();
            running.spawn(async move {
                for _ in 0..rounds {
                    client.set::<_, _, ()>(&key, &value).await?;
                    assert_eq!(client.get::<_, Vec<u8>>(&key).await?, value);
                }
                Ok(())
            });
        }
    }
    running.join_all().await.into_iter().collect()
}
