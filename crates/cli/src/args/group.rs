//! The arguments of `annulet group`.

use annulet_ring::DATABASES;
use clap::{Args, Subcommand};

use super::AdminArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Move the keys with these patterns to one node, while clients go on using them
    Add(GroupPatterns),
    /// Spread the keys with these patterns again, and keep the cluster from learning the patterns
    Remove(GroupPatterns),
    /// Show the patterns of all groups, and those that the cluster has refused to learn
    List(AdminArgs),
}

#[derive(Debug, Args)]
pub(crate) struct GroupPatterns {
    /// Number of the database, 0 to 15
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub(crate) db: u8,
    /// Prefixes such as 'bull:*', or names of keys. The pattern '*' unshards or shards the database
    #[arg(required = true)]
    pub(crate) patterns: Vec<String>,
    /// Go on without asking if there are warnings about the pattern '*'
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}
