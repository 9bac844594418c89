//! Progress reports while the checks run.

use std::time::Duration;

use crate::check::Check;

#[derive(Debug, Clone, Copy)]
pub enum Progress {
    /// Comes ten times a second.
    Running { check: Check, elapsed: Duration },
    /// The check has its verdict.
    Ended,
}
