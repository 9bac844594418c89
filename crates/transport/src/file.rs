//! Reads a file with credentials. Each error is a message that names the file.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Far above any bundle of certificates. It ends the reading of a device that has no end.
const LIMIT: usize = 64 << 20;

/// `-` is standard input.
pub fn read(file: &Path) -> Result<Vec<u8>, String> {
    let (mut bytes, enough) = (Vec::new(), LIMIT as u64 + 1);
    let read = if file.as_os_str() == "-" {
        io::stdin().take(enough).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(enough).read_to_end(&mut bytes))
    };
    if read.map_err(|error| wrong(file, error))? > LIMIT {
        return Err(wrong(file, format_args!("larger than the limit of {} MiB", LIMIT >> 20)));
    }
    Ok(bytes)
}

pub fn wrong(file: &Path, why: impl Display) -> String {
    format!("{}: {why}", file.display())
}
