//! The `idempotency` command's side of the configuration: schema, reference, `validate`, `explain`, `envoy-snippet`.
//!
//! The findings of `validate` are tested in process, in crates/lint/tests.

mod against;
mod busy_table;
mod curl;
mod direct;
mod execute_else;
mod explain;
mod explain_grpc;
mod files;
mod grpc;
mod into;
mod limits;
mod listener_update;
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
mod store_choice;
mod store_options;
mod unusual;
mod usage;
mod validate;
mod wrong_files;

pub use testkit::files::read;
pub use testkit::scratch::Scratch;

use testkit::findings::Validator;

use crate::records::command::run;

type Cases = testkit::findings::Cases<ByCommand>;

struct ByCommand;

impl Validator for ByCommand {
    fn validate_separately(files: &[String], allow: &str) -> String {
        let mut arguments = vec!["--json", "validate", "--separately", "--allow", allow];
        arguments.extend(files.iter().map(String::as_str));
        run(&arguments).out
    }
}
