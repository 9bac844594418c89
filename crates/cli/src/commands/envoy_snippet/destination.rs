//! Where `envoy-snippet` puts its result: standard output, or the file of `--output`.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::Value;

use super::args::Args;
use crate::exit::Failure;
use crate::output::Output;
use crate::replace_file::replace;

/// Fails if the result would replace a file that Envoy or the next run needs as it is.
pub fn check(args: &Args) -> Result<(), Failure> {
    let Some(destination) = file_id(output_file(args).unwrap_or("/dev/stdout".as_ref())) else {
        return Ok(());
    };

    for input in named_files(args) {
        let path = if input == "-" {
            "/dev/stdin".as_ref()
        } else {
            input
        };
        if file_id(path) == Some(destination) {
            return Err(Failure::usage(format!(
                "{} is also the output: it is still needed, so write to another file",
                input.display()
            )));
        }
    }

    Ok(())
}

/// Writes or prints `text`. With `--json`, standard output gets `report` in either case.
pub fn deliver(args: &Args, text: &str, report: &Value, output: &Output) -> Result<(), Failure> {
    let file = output_file(args);
    if let Some(path) = file {
        replace(path, text.as_bytes())
            .map_err(|error| Failure::usage(format!("--output {}: {error}", path.display())))?;
    }

    if output.json {
        output.print_json(report);
    } else if file.is_none() {
        output.print(text);
    }
    Ok(())
}

/// The files that the arguments name, but for the output.
fn named_files(args: &Args) -> Vec<&Path> {
    let mut files = vec![args.file.as_path()];
    files.extend(args.into.as_deref());

    let for_envoy = [&args.module, &args.password_file, &args.ca];
    files.extend(for_envoy.into_iter().flatten().map(Path::new));
    files
}

fn output_file(args: &Args) -> Option<&Path> {
    args.output.as_deref().filter(|path| *path != "-")
}

/// The device and inode of a regular file.
fn file_id(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok()?;
    metadata.is_file().then(|| (metadata.dev(), metadata.ino()))
}
