//! Deletes the keys of all nodes that match a pattern.

use annulet_client::{Client, Error};
use futures_util::TryStreamExt;

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address).await?;
    client.mset((0..100).map(|number| (format!("scan-example:{number}"), "draft"))).await?;

    let mut deleted = 0;
    let mut keys = client.scan("scan-example:*");
    while let Some(key) = keys.try_next().await? {
        deleted += client.del([key]).await?;
    }
    println!("deleted: {deleted}");
    assert_eq!(deleted, 100);
    Ok(())
}
