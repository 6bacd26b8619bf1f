//! Waits for a job, while the same client pushes it.

use annulet_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address).await?;

    // BLMOVE keeps the job in a second list, where it survives a cancelled call or a lost reply.
    let take = client.cmd(["BLMOVE", "{mail}waiting", "{mail}active", "LEFT", "RIGHT", "30"]);
    let push = client.cmd(["RPUSH", "{mail}waiting", "invoice"]);
    let (job, _) = tokio::try_join!(take, push)?;
    println!("job: {job:?}");
    assert_eq!(job.as_str(), Some("invoice"));
    client.cmd(["LREM", "{mail}active", "1", "invoice"]).await?;
    Ok(())
}
