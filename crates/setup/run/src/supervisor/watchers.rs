//! Finds out whether Envoy can watch files.

use idempotency_protect::Obstacle;

use crate::private_folder::PrivateFolder;

/// Envoy needs an inotify instance and a watch for each file, and doesn't start without them. All
/// processes of a user share both limits, also across containers.
#[cfg(target_os = "linux")]
pub fn check_watchers(count: usize, folder: &PrivateFolder) -> Result<(), Obstacle> {
    use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};

    let watch = |_| {
        let instance = init(CreateFlags::CLOEXEC)?;
        add_watch(&instance, folder.root(), WatchFlags::MOVED_TO).map(|_| instance)
    };
    let instances: Result<Vec<_>, _> = (0..count).map(watch).collect();
    instances
        .map(drop)
        .map_err(|_| Obstacle::TooFewWatchers(count))
}

#[cfg(not(target_os = "linux"))]
pub fn check_watchers(_: usize, _: &PrivateFolder) -> Result<(), Obstacle> {
    Ok(())
}
