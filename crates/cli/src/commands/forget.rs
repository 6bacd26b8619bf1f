//! `annulet forget NODE`: gives up a failed node for which slots wait.

use annulet_client::Value;

use crate::admin_client::AdminClient;
use crate::args::ForgetArgs;
use crate::error::{CliError, CliResult};
use crate::output::{count, print};

pub(crate) async fn run(args: &ForgetArgs) -> CliResult {
    let mut namenode = AdminClient::connect(&args.admin).await?;
    let Value::Integer(lost @ 0..) = namenode.call(&["FORGET", &args.node]).await? else {
        return Err(CliError::Failed("unexpected reply from the NameNode to FORGET".to_owned()));
    };
    print(&match args.admin.json {
        true => serde_json::json!({ "node": args.node, "lost_slots": lost }).to_string(),
        false if lost == 0 => {
            format!(
                "{} is forgotten; as far as the NameNode knows, no slot of this cluster loses its last in-sync copy",
                args.node
            )
        }
        false => format!(
            "{} is forgotten; it had the last in-sync copy of {}, which go back to an older copy or start empty; \"annulet status\" shows what is lost",
            args.node,
            count(lost as u64, "slot")
        ),
    })
}
