//! `idempotency module`: writes the Wasm module that is inside the command.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;

use idempotency_protect::folder::module;
use idempotency_protect::folder::replace_file::Staged;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::MODULE;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Write the Wasm module to a file, for an Envoy that you configure yourself.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency module /etc/envoy/idempotency.wasm")]
pub struct Args {
    /// The file to write, or - for standard output. An existing file is replaced only if it is a
    /// Wasm module.
    file: PathBuf,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let name = args.file.display().to_string();
    let failed = |error: io::Error| Failure::usage(format!("{name}: {error}"));

    if name == "-" {
        return print().map(|()| Exit::Ok).map_err(failed);
    }
    module::stage(MODULE, &args.file)
        .and_then(Staged::commit)
        .map_err(failed)?;

    let version = env!("CARGO_PKG_VERSION");
    let sha256 = hex::encode(Sha256::digest(MODULE));
    if output.json {
        output.print_json(
            &json!({ "file": name, "version": version, "bytes": MODULE.len(), "sha256": sha256 }),
        );
    } else {
        output.print(&format!(
            "wrote {name}: version {version}, SHA-256 {sha256}\n"
        ));
    }
    Ok(Exit::Ok)
}

fn print() -> io::Result<()> {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        return Err(io::Error::other(
            "the module is binary; redirect the output, or name a file",
        ));
    }
    stdout.write_all(MODULE).and_then(|()| stdout.flush())
}
