//! What the file system of a file has room for, and how it can lose the records.

use std::path::Path;

use super::beside;
use crate::error::Error;

pub const DEFAULT_SIZE_LIMIT: u64 = 10 << 30;
/// What stays free for the log and for the results of running requests, unless the volume is small.
const RESERVE: u64 = 64 << 20;
/// A checkpoint comes at a quarter of this, unless a reader holds it up.
const LARGE_LOG: u64 = 64 << 20;
const MIB: u64 = 1 << 20;

/// In bytes, without what only root may use.
struct Volume {
    size: u64,
    free: u64,
}

impl Volume {
    fn containing(path: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(path)
            .ok()
            .filter(|disk| disk.f_blocks > 0)?;
        let blocks = disk
            .f_blocks
            .saturating_sub(disk.f_bfree)
            .saturating_add(disk.f_bavail);
        Some(Self {
            size: blocks.saturating_mul(disk.f_frsize),
            free: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    /// The bytes that must stay free for the log and for the results of running requests.
    fn reserved_bytes(&self) -> u64 {
        RESERVE.min(self.size / 4)
    }

    /// The free space above the reserve. The file's `unused_bytes` count as free, since they are
    /// reused. The log can't use them, so an eighth of the reserve must be left without them.
    fn room(&self, log_bytes: u64, unused_bytes: u64) -> u64 {
        let reserve = self.reserved_bytes();
        let free_bytes = self.free.saturating_add(log_bytes);
        if free_bytes < reserve / 8 {
            return 0;
        }

        free_bytes
            .saturating_add(unused_bytes)
            .saturating_sub(reserve)
    }
}

/// Returns the volume's size less one and a half reserves, between 1 MiB and `DEFAULT_SIZE_LIMIT`.
/// The quotas of callers follow from the limit, so it must be reached before the volume is full. It
/// ignores the free space, which would differ at each start.
pub fn default_size_limit(path: &Path) -> u64 {
    let volume = Volume::containing(path).or_else(|| Volume::containing(path.parent()?));
    let usable_bytes = volume.map_or(u64::MAX, |volume| {
        volume.size.saturating_sub(volume.reserved_bytes() * 3 / 2) / MIB * MIB
    });
    usable_bytes.clamp(MIB, DEFAULT_SIZE_LIMIT)
}

/// Returns how many more bytes of records the disk takes, if that is known.
pub fn room(path: &Path, unused_bytes: u64) -> Option<u64> {
    Some(Volume::containing(path)?.room(log_bytes(path), unused_bytes))
}

/// Says why the disk has no room for new records, if it has none.
pub fn lack_of_room(path: &Path, unused_bytes: u64) -> Option<String> {
    let volume = Volume::containing(path)?;
    if volume.room(log_bytes(path), unused_bytes) > 0 {
        return None;
    }

    Some(format!(
        "the disk of {} has less than {} MiB free",
        path.display(),
        volume.reserved_bytes().div_ceil(MIB)
    ))
}

pub fn risk_of_log(path: &Path) -> Option<&'static str> {
    (log_bytes(path) > LARGE_LOG).then_some(
        "its -wal file keeps growing, outside the limit, because another program holds a transaction open: end that",
    )
}

fn log_bytes(path: &Path) -> u64 {
    beside(path, "-wal").metadata().map_or(0, |log| log.len())
}

/// Fails if the file itself is a mount point.
pub fn refuse_single_mount(path: &Path) -> Result<(), Error> {
    if idempotency_transport::file::is_mount_point(path) {
        return Err(Error::invalid(format!(
            "{}: it is mounted as one file, so its -wal file with the latest records would stay in this container: mount its \
             folder. If a container has served it so, stop that one in order, which moves those records into the file",
            path.display()
        )));
    }

    Ok(())
}

/// Returns a warning if the file is on a network, FUSE, in-memory or overlay file system.
pub fn risk_of_file_system(path: &Path) -> Option<&'static str> {
    const NETWORK: [u64; 7] = [
        0x6969,
        0x517b,
        0xff53_4d42,
        0xfe53_4d42,
        0x0102_1997,
        0x00c3_6400,
        0x6573_5546,
    ];

    if NETWORK.contains(&file_system(path)?) {
        return Some(
            "it is on a network or FUSE file system, whose locks and flushes may fail: use a local disk",
        );
    }
    volatility(path)
}

/// Says why a file at this path doesn't outlast a restart, if it doesn't.
pub fn volatility(path: &Path) -> Option<&'static str> {
    const MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];
    const OVERLAY: u64 = 0x794c_7630;

    let kind = file_system(path)?;
    if MEMORY.contains(&kind) {
        Some("it is on a file system in memory, so a reboot loses the records: use a disk")
    } else {
        (kind == OVERLAY).then_some(
            "it is in a container's own file system, which goes with the container: use a volume",
        )
    }
}

/// The magic number of statfs(2).
#[cfg(target_os = "linux")]
fn file_system(path: &Path) -> Option<u64> {
    u64::try_from(i128::from(rustix::fs::statfs(path).ok()?.f_type)).ok()
}

#[cfg(not(target_os = "linux"))]
const fn file_system(_: &Path) -> Option<u64> {
    None
}
