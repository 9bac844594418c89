//! `idempotency module`: writes the Wasm module that is inside the command.

use std::fs::{self, Permissions};
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::wasm::MODULE;

/// Write the Wasm module to a file, for an Envoy that you configure yourself.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: idempotency module /etc/envoy/idempotency.wasm")]
pub struct Args {
    /// The file, or - for standard output. An existing file is replaced only if it is a Wasm
    /// module.
    file: PathBuf,
}

pub fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let name = args.file.display().to_string();
    let failed = |error: io::Error| Failure::usage(format!("{name}: {error}"));

    if name == "-" {
        return print().map(|()| Exit::Ok).map_err(failed);
    }
    write(&args.file).map_err(failed)?;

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

/// Writes the module to `file`, unless that holds something else. The file is replaced in one step,
/// so that an Envoy that starts meanwhile never reads half a module.
fn write(file: &Path) -> io::Result<()> {
    let file = fs::canonicalize(file).or_else(|_| std::path::absolute(file))?;
    if file.exists() && !is_replaceable(&file)? {
        return Err(io::Error::other(
            "it exists and is not a Wasm module; name another file",
        ));
    }

    let mut new = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))
        .map_err(|error| io::Error::from(error.kind()))?;
    new.write_all(MODULE)?;
    // Envoy often runs as another user.
    new.as_file()
        .set_permissions(Permissions::from_mode(0o644))?;
    new.persist(&file)?;
    Ok(())
}

fn is_replaceable(file: &Path) -> io::Result<bool> {
    if !file.is_file() {
        return Ok(false);
    }

    let mut beginning = Vec::new();
    fs::File::open(file)?.take(4).read_to_end(&mut beginning)?;
    Ok(beginning.is_empty() || beginning == b"\0asm")
}
