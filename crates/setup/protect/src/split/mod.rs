//! Turns a protected configuration into a private copy that a running Envoy can reload.
//!
//! The listeners and the clusters of the start stay static. Our filters come from files by ECDS,
//! the route tables by RDS, and the clusters that a reload adds by CDS. Nothing here touches a
//! file. [`envoy_yaml::split`] undoes the split for those who read Envoy's dump.

mod breakers;
mod controls;
mod earlier_routes;
mod json;
mod obstacles;
mod off;
mod part;
mod pieces;
mod progress;
mod swap;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde_json::Value;

pub use self::controls::{Controls, GATE_KEY};
pub use self::part::{Part, PartKind};
use self::pieces::Pieces;
pub use self::progress::{Failure, Progress, Step};
use crate::obstacle::Obstacle;

/// The name of the file for [`Split::bootstrap`]. Envoy chooses its parser by the extension.
pub const BOOTSTRAP: &str = "envoy.json";

/// What an Envoy runs.
#[derive(Clone)]
pub struct Split {
    pub bootstrap: String,
    /// Ordered by their kinds.
    pub parts: Vec<Part>,
    /// The latest output. Unlike `parts`, it has nothing of the earlier ones.
    latest: Pieces,
    /// All that Envoy has, by their names. One that an output no longer has stays.
    clusters: BTreeMap<String, Value>,
    folder: PathBuf,
    arguments: Vec<OsString>,
    /// Whether no route can send a request again or name a rule, whatever the filter's settings are.
    has_harmless_routes: bool,
}

/// What it takes to run another output.
#[allow(clippy::large_enum_variant, reason = "there is one for each reload")]
pub enum Change {
    None,
    Swap(Swap),
    Restart(Obstacle),
}

pub struct Swap {
    /// The files to replace, in this order. One may occur twice.
    pub parts: Vec<Part>,
    /// What Envoy runs afterwards.
    pub next: Split,
}

impl Split {
    /// Splits an output into files for the absolute `folder`. `arguments` are the user's for Envoy.
    pub fn new(output: &[u8], folder: &Path, arguments: &[OsString]) -> Result<Self, Obstacle> {
        let pieces = Pieces::new(output, folder, arguments)?;

        Ok(Self {
            bootstrap: format!("{:#}", pieces.bootstrap()),
            parts: pieces.parts.clone(),
            clusters: pieces.clusters_by_name(),
            latest: pieces,
            folder: folder.to_owned(),
            arguments: arguments.to_vec(),
            has_harmless_routes: false,
        })
    }

    /// For the built-in bootstrap, any of whose routes are safe under any rules.
    #[must_use]
    pub(crate) const fn with_harmless_routes(mut self) -> Self {
        self.has_harmless_routes = true;
        self
    }

    /// The user's arguments for Envoy, and those that the parts need.
    ///
    /// Envoy refuses an unknown field in its bootstrap, but by default ignores one in a part. The
    /// flag against that would also apply to the user's own xDS resources.
    pub fn envoy_arguments(&self) -> Vec<OsString> {
        let mut arguments = self.arguments.clone();
        let is_about_unknown_fields = |argument: &OsString| {
            let argument = argument.to_string_lossy();
            argument.starts_with("--") && argument.contains("-unknown-")
        };

        if !self.latest.has_own_xds && !arguments.iter().any(is_about_unknown_fields) {
            arguments.push("--reject-unknown-dynamic-fields".into());
        }
        arguments
    }

    pub fn change_to(&self, output: &[u8]) -> Change {
        let swap = Pieces::new(output, &self.folder, &self.arguments)
            .and_then(|new| swap::plan(self, new));

        match swap {
            Ok(swap) if swap.parts.is_empty() => Change::None,
            Ok(swap) => Change::Swap(swap),
            Err(why) => Change::Restart(why),
        }
    }

    /// Drops the routes that the execution listeners have kept for the payments of earlier outputs.
    pub fn without_earlier_routes(&self) -> Swap {
        let mut next = self.clone();
        let mut parts = Vec::new();

        for (part, latest) in next.parts.iter_mut().zip(&self.latest.parts) {
            if part.kind == PartKind::ExecutionRoutes && part != latest {
                part.clone_from(latest);
                parts.push(latest.clone());
            }
        }

        Swap { parts, next }
    }

    pub fn part(&self, file: &str) -> Option<&Part> {
        self.parts.iter().find(|part| part.file == file)
    }
}
