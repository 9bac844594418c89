//! The commands that write and check configurations: schema, reference, `validate`, `explain`,
//! `envoy-snippet`.
//!
//! The findings of `validate` are tested in process, in crates/setup/check/tests.

mod against;
mod busy_table;
mod curl;
mod direct;
mod execute_else;
mod explain;
mod explain_grpc;
mod files;
mod grpc;
mod idle_connections;
mod init_envoy;
mod into;
mod limits;
mod matcher;
mod meshes;
mod native;
mod output_file;
mod reader;
mod replacing;
mod schema;
mod sets;
mod snippet;
mod spellings;
mod sql_servers;
mod store_choice;
mod store_options;
mod try_limits;
mod unusual;
mod usage;
mod validate;
mod wrong_files;

use std::process::Command;

use testkit::cli::run;
use testkit::envoy::binary;
use testkit::findings::Validator;

/// Files with their expected findings, which one run of the command checks.
type Cases = testkit::findings::Cases<ByCommand>;

struct ByCommand;

impl Validator for ByCommand {
    fn validate_separately(files: &[String], allow: &str) -> String {
        let mut arguments = vec!["--json", "validate", "--separately", "--allow", allow];
        // The cases build on generated bootstraps, which have no authentication.
        arguments.push("--allow=scope-forgeable");
        arguments.extend(files.iter().map(String::as_str));
        run(&arguments).out
    }
}

/// Envoy on a file as the command has printed it.
fn envoy_on(file: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(["--disable-hot-restart", "--concurrency", "1"]);
    command.args(["-l", "warning", "-c", file]);
    command
}
