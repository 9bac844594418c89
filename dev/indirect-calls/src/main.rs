//! `indirect-calls INPUT OUTPUT` rewrites the module that the compiler has built.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs};

fn main() -> ExitCode {
    let arguments: Vec<PathBuf> = env::args_os().skip(1).map(PathBuf::from).collect();
    let [input, output] = arguments.as_slice() else {
        eprintln!("usage: indirect-calls INPUT OUTPUT");
        return ExitCode::from(2);
    };

    match rewrite_file(input, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("indirect-calls: {message}");
            ExitCode::FAILURE
        }
    }
}

fn rewrite_file(input: &Path, output: &Path) -> Result<(), String> {
    let module = fs::read(input).map_err(|error| format!("{}: {error}", input.display()))?;
    let rewritten = indirect_calls::rewrite(&module)
        .map_err(|error| format!("{}: {error}", input.display()))?;

    fs::write(output, rewritten).map_err(|error| format!("{}: {error}", output.display()))
}
