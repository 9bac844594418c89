//! Reads a file with credentials.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::text::decode;

/// Reads a file of at most `max_kib`. `-` is standard input. The limit also ends the reading of a
/// device that has no end.
pub fn read(file: &Path, max_kib: usize) -> Result<Vec<u8>, FileError> {
    // One byte more shows that the file is too large.
    let enough = (max_kib as u64) * 1024 + 1;
    let mut bytes = Vec::new();
    let read = if file.as_os_str() == "-" {
        io::stdin().take(enough).read_to_end(&mut bytes)
    } else {
        File::open(file).and_then(|file| file.take(enough).read_to_end(&mut bytes))
    };
    let length = read.map_err(|error| FileError::new(file, error))?;

    if length > max_kib * 1024 {
        let limit = if max_kib < 1024 {
            format!("{max_kib} KiB")
        } else {
            format!("{} MiB", max_kib / 1024)
        };
        return Err(FileError::new(
            file,
            format_args!("larger than the limit of {limit}"),
        ));
    }

    Ok(bytes)
}

/// Like [`read`], as text.
pub fn read_text(file: &Path, max_kib: usize) -> Result<String, FileError> {
    let bytes = read(file, max_kib)?;
    let text = decode(&bytes).map_err(|error| FileError::new(file, error))?;
    Ok(text.into_owned())
}

/// Whether a file is itself a mount point, as when a container mounts it without its folder. Only
/// Linux lists its mounts, so this is `false` elsewhere.
#[must_use]
pub fn is_mount_point(file: &Path) -> bool {
    let Ok(file) = file.canonicalize() else {
        return false;
    };
    let mount_point = escape_for_mountinfo(&file);
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let is_of_file = |mount: &str| mount.split(' ').nth(4) == Some(&mount_point);

    file.is_file() && String::from_utf8_lossy(&mounts).lines().any(is_of_file)
}

/// The kernel writes white space and backslashes in a mount point as octal escapes.
fn escape_for_mountinfo(path: &Path) -> String {
    let mut text = path.to_string_lossy().into_owned();
    for special in ['\\', ' ', '\t', '\n'] {
        text = text.replace(special, &format!("\\{:03o}", u32::from(special)));
    }
    text
}

/// Why a file can't be used. It never quotes the content.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {why}")]
pub struct FileError {
    file: PathBuf,
    why: String,
}

impl FileError {
    pub fn new(file: &Path, why: impl Display) -> Self {
        Self {
            file: file.to_owned(),
            why: why.to_string(),
        }
    }
}

impl From<FileError> for String {
    fn from(error: FileError) -> Self {
        error.to_string()
    }
}
