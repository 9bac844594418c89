//! The minor version that an Envoy binary reports.

use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::first_line;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: u32,
    minor: u32,
}

impl Version {
    /// The oldest Envoy that the filter supports.
    pub const OLDEST: Self = Self {
        major: 1,
        minor: 36,
    };
    /// The first Envoy whose `set_filter_state` has `clear_route_cache`.
    pub const CLEARS_ROUTES: Self = Self {
        major: 1,
        minor: 38,
    };

    /// Runs the binary with `--version`, and parses what it prints.
    pub fn from_binary(envoy: &Path) -> Result<Self, String> {
        let output = Command::new(envoy)
            .arg("--version")
            .stdin(Stdio::null())
            .output();
        let output = output.map_err(|error| format!("it doesn't start ({error})"))?;

        Self::parse(&String::from_utf8_lossy(&output.stdout)).ok_or_else(|| {
            match first_line(&output.stderr).as_str() {
                "" => "it reports no version".to_owned(),
                complaint => format!("it reports no version ({complaint})"),
            }
        })
    }

    /// Reads `PATH  version: COMMIT/1.40.0-dev/Clean/RELEASE/BoringSSL`.
    pub fn parse(printed: &str) -> Option<Self> {
        let (_, build) = printed.rsplit_once("version: ")?;
        Self::from_number(build.split('/').nth(1)?)
    }

    /// Reads `1.40.0`.
    pub fn from_number(number: &str) -> Option<Self> {
        let mut numbers = number.split('.');
        Some(Self {
            major: numbers.next()?.parse().ok()?,
            minor: numbers.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
