//! Catches panics, which would otherwise abort Envoy.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Panics not yet counted in a metric. Some occur outside a worker, so any worker's next tick
/// counts them.
pub static UNCOUNTED: AtomicU64 = AtomicU64::new(0);

#[cfg(any(test, feature = "test-hooks"))]
thread_local! {
    /// The location of this thread's next injected panic.
    pub static PLANTED: std::cell::RefCell<Option<Vec<u8>>> = const { std::cell::RefCell::new(None) };
}

/// Installs a panic hook that logs only the first panic.
pub fn install_hook() {
    panic::set_hook(Box::new(|panic| {
        static IS_LOGGED: AtomicBool = AtomicBool::new(false);
        if !IS_LOGGED.swap(true, Ordering::Relaxed) {
            log::error!("a bug in this module: {panic}; further ones are counted only, as panics");
        }
    }));
}

/// Calls `run`, and catches and counts its panic, in which case it returns `None`. Tests inject
/// panics by `_place`.
pub fn catch_panic<T>(_place: &str, run: impl FnOnce() -> T) -> Option<T> {
    let result = panic::catch_unwind(AssertUnwindSafe(|| {
        #[cfg(any(test, feature = "test-hooks"))]
        PLANTED.with_borrow_mut(|planted| {
            let is_planted = planted
                .take_if(|place| place == _place.as_bytes())
                .is_some();
            assert!(!is_planted, "{_place}");
        });
        run()
    }));

    if result.is_err() {
        UNCOUNTED.fetch_add(1, Ordering::Relaxed);
    }
    result.ok()
}
