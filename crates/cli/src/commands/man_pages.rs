//! `annulet man-pages DIRECTORY`: man pages for packages, made from the definition of the command line.

use clap::CommandFactory;

use crate::args::{Cli, ManPagesArgs};
use crate::error::{CliError, CliResult};

pub(crate) fn run(args: &ManPagesArgs) -> CliResult {
    let directory = &args.directory;
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
        .map_err(|error| {
            CliError::Failed(format!("cannot write man pages to {}: {error}", directory.display()))
        })
}
