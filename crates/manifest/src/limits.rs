//! Bounds what the command reads, so that no input exhausts its memory or its stack.

use std::io::Read as _;
use std::path::Path;

use crate::error::InputError;

const MIB: usize = 1024 * 1024;
const BYTES: usize = 64 * MIB;
const VALUES: usize = 1_000_000;
const DEPTH: usize = 100;
const SEPARATORS: usize = 1_000_000;

/// Reads a file that is within the limit of size; `-` is standard input.
pub fn read(path: &Path) -> Result<Vec<u8>, InputError> {
    read_as(&path.display().to_string(), path)
}

/// The same, with this name in an error.
pub fn read_as(name: &str, path: &Path) -> Result<Vec<u8>, InputError> {
    let wrong = |why: &dyn std::fmt::Display| InputError(format!("{name}: {why}"));
    let (mut bytes, enough) = (Vec::new(), BYTES as u64 + 1);
    let read = if path.as_os_str() == "-" {
        std::io::stdin().take(enough).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(enough).read_to_end(&mut bytes))
    };
    if read.map_err(|error| wrong(&error))? > BYTES {
        return Err(wrong(&Limit::Size));
    }
    Ok(bytes)
}

/// A limit that an input exceeds.
#[derive(Debug, Clone, Copy)]
pub enum Limit {
    Size,
    Text,
    Values,
    Depth,
    Separators,
}

impl std::fmt::Display for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const COUNTED: &str = "counting what aliases repeat and what strings embed";
        match self {
            Self::Size => write!(f, "larger than the limit of {} MiB", BYTES / MIB),
            Self::Text => write!(
                f,
                "more text than the limit of {} MiB, {COUNTED}",
                BYTES / MIB
            ),
            Self::Values => write!(f, "more than the limit of {VALUES} values, {COUNTED}"),
            Self::Depth => write!(f, "nested deeper than the limit of {DEPTH} levels"),
            Self::Separators => {
                write!(
                    f,
                    "more than the limit of {SEPARATORS} separators in one string or bracket of YAML"
                )
            }
        }
    }
}

/// The room that a part of a file takes once its aliases are expanded.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent {
    pub values: usize,
    pub bytes: usize,
}

impl Extent {
    /// Adds `more`, unless the sum exceeds a limit.
    pub fn grow(&mut self, more: Self) -> Result<(), Limit> {
        self.values += more.values;
        self.bytes += more.bytes;
        match self {
            Self { values, .. } if *values > VALUES => Err(Limit::Values),
            Self { bytes, .. } if *bytes > BYTES => Err(Limit::Text),
            _ => Ok(()),
        }
    }
}

pub fn check_depth(depth: usize) -> Result<(), Limit> {
    if depth > DEPTH {
        Err(Limit::Depth)
    } else {
        Ok(())
    }
}

pub fn check_separators(count: usize) -> Result<(), Limit> {
    if count > SEPARATORS {
        Err(Limit::Separators)
    } else {
        Ok(())
    }
}
