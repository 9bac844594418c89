//! Reads a file with credentials. Each error is a message that names the file.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// `-` is standard input. The limit also ends the reading of a device that has no end.
pub fn read(file: &Path, most_kib: usize) -> Result<Vec<u8>, String> {
    let (mut bytes, enough) = (Vec::new(), (most_kib as u64) * 1024 + 1);
    let read = if file.as_os_str() == "-" {
        io::stdin().take(enough).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(enough).read_to_end(&mut bytes))
    };
    if read.map_err(|error| wrong(file, error))? > most_kib * 1024 {
        let limit = if most_kib < 1024 {
            format!("{most_kib} KiB")
        } else {
            format!("{} MiB", most_kib / 1024)
        };
        return Err(wrong(
            file,
            format_args!("larger than the limit of {limit}"),
        ));
    }
    if matches!(*bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return Err(wrong(
            file,
            "the file is UTF-16 or UTF-32: save it as UTF-8",
        ));
    }
    Ok(bytes)
}

/// The same without the byte order mark that editors add.
pub fn read_text(file: &Path, most_kib: usize) -> Result<Vec<u8>, String> {
    let bytes = read(file, most_kib)?;
    Ok(bytes
        .strip_prefix(BYTE_ORDER_MARK)
        .map(<[u8]>::to_vec)
        .unwrap_or(bytes))
}

pub fn wrong(file: &Path, why: impl Display) -> String {
    format!("{}: {why}", file.display())
}
