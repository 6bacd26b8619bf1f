//! `annulet reset-users`: discards the users that the cluster stores, when no administrator can log in any more.

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::CliResult;
use crate::output::print;

pub(crate) async fn run(args: &AdminArgs) -> CliResult {
    AdminClient::connect(args).await?.call(&["RESETUSERS"]).await?;
    print(match args.json {
        true => r#"{"reset":true}"#,
        false => {
            "the stored users are deleted; each node has the requirepass and aclfile with which it was started"
        }
    })
}
