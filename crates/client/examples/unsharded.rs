//! Uses an unsharded database, whose keys are all on one node.

use annulet_client::{Error, Options};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Options::new().database(3).connect(address).await?;

    client.pipeline().set("draft", "hello").incr("edits").exec().await?;
    client.cmd(["RENAME", "draft", "published"]).await?;
    assert_eq!(client.get("published").await?, Some("hello".into()));
    println!("keys in database 3: {}", client.dbsize().await?);
    Ok(())
}
