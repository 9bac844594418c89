//! The exit codes of the command, other than 0, as docs/reference/cli.md lists them.

/// A wrong configuration, a refused request, a failed check or a missing record.
pub const FINDINGS: i32 = 1;
/// An unknown argument, or an unreadable file.
pub const USAGE: i32 = 2;
/// The store or the server can't be reached.
pub const UNREACHABLE: i32 = 3;
/// The change would be unsafe.
pub const REFUSED: i32 = 4;
pub const UNCONFIRMED: i32 = 5;
/// The record has changed since it was shown.
pub const CHANGED: i32 = 6;
