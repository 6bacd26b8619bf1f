//! Runs a transaction, and one that depends on a watched key.

use annulet_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address).await?;

    let title = "page:7:title";
    let revision = "page:7:revision";
    client.pipeline().set(title, "welcome").set(revision, "1").exec().await?;

    let results = loop {
        let watched = client.watch_keys([title]).await?;
        let upper = client.get(title).await?.unwrap_or_default().to_ascii_uppercase();
        let update = client.pipeline().set(title, upper).incr(revision);
        if let Some(results) = watched.exec(update).await? {
            break results;
        }
    };
    println!("results: {results:?}");
    assert_eq!(client.get(title).await?, Some("WELCOME".into()));
    Ok(())
}
