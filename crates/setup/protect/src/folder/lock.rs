//! Lets one command at a time compare and replace the outputs of a folder.

#![allow(
    clippy::disallowed_methods,
    reason = "a real process runs in real time"
)]

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::error::Error;

/// Enough for the commands that a build runs side by side, and for most reloads.
const PATIENCE: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// It is on the folder, because editors and this command replace files. Where the file system has no
/// such lock, it holds nothing.
pub struct Lock {
    _folder: Option<File>,
}

impl Lock {
    /// Locks the folder of `file`, and waits a little for another command.
    pub fn wait(file: &Path) -> Result<Self, Error> {
        Self::take(file, PATIENCE)
    }

    /// The same without waiting, for `run`.
    pub fn now(file: &Path) -> Result<Self, Error> {
        Self::take(file, Duration::ZERO)
    }

    fn take(file: &Path, patience: Duration) -> Result<Self, Error> {
        let path = Path::new(".").join(file.parent().unwrap_or(file));
        let Ok(folder) = File::open(path) else {
            return Ok(Self { _folder: None });
        };

        let start = Instant::now();
        while matches!(folder.try_lock(), Err(TryLockError::WouldBlock)) {
            if start.elapsed() >= patience {
                let holder = holder(&folder).map(|id| format!(", process {id},"));
                return Err(Error::usage(format!(
                    "nothing was written, because another command{} is changing the folder of {}. Try again once it has ended",
                    holder.unwrap_or_default(),
                    file.display()
                )));
            }
            std::thread::sleep(POLL_PAUSE);
        }
        Ok(Self {
            _folder: Some(folder),
        })
    }
}

/// The ID of the process that has the lock, as far as Linux shows it.
fn holder(folder: &File) -> Option<u32> {
    let inode = format!(":{}", folder.metadata().ok()?.ino());
    let locks = fs::read_to_string("/proc/locks").ok()?;

    locks
        .lines()
        .find_map(|line| match *Vec::from_iter(line.split_whitespace()) {
            [_, "FLOCK", _, _, id, file, ..] if file.ends_with(&inode) => id.parse().ok(),
            _ => None,
        })
}
