//! Has Envoy refuse new payments at a stop, whatever its listeners and connections are.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use envoy_admin::address::Address;
use envoy_admin::drain::refuse_payments;
use idempotency_protect::split::GATE_KEY;

use super::watchers::check_watchers;
use crate::private_folder::PrivateFolder;

/// The built-in bootstrap has a gate of its own, and an admin layer.
const BUILT_IN_KEY: &str = "stopping";

#[derive(Clone)]
pub struct Gate {
    /// It refuses while this runtime key is 100.
    key: &'static str,
    /// Where Envoy watches for a folder with that key.
    runtime: Option<PathBuf>,
}

impl Gate {
    pub const BUILT_IN: Self = Self {
        key: BUILT_IN_KEY,
        runtime: None,
    };

    /// For the user's own Envoy. The key is written now, because the disk may be full at the stop.
    pub fn prepare(folder: &PrivateFolder) -> Self {
        let runtime = folder.path("runtime");
        let is_usable = check_watchers(1, folder).is_ok() && write_draft(&runtime).is_ok();

        Self {
            key: GATE_KEY,
            runtime: is_usable.then_some(runtime),
        }
    }

    pub fn runtime(&self) -> Option<&Path> {
        self.runtime.as_deref()
    }

    /// Returns whether it has closed. This way also reaches an Envoy that is still starting.
    pub fn close_by_file(&self) -> bool {
        self.runtime().is_some_and(|runtime| {
            // A cleaner may have removed the draft.
            let draft = draft_of(runtime);
            (draft.join(GATE_KEY).exists() || write_draft(runtime).is_ok())
                && fs::rename(draft, runtime).is_ok()
        })
    }

    /// Returns whether it has closed, which takes an admin layer.
    pub fn close_by_admin(&self, admin: &Address) -> bool {
        refuse_payments(admin, self.key)
    }
}

fn draft_of(runtime: &Path) -> PathBuf {
    runtime.with_extension("draft")
}

fn write_draft(runtime: &Path) -> io::Result<()> {
    let draft = draft_of(runtime);
    if !draft.is_dir() {
        fs::create_dir(&draft)?;
    }
    fs::write(draft.join(GATE_KEY), "100")
}
