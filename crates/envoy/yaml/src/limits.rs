//! Bounds what the command reads, so that no input exhausts its memory or its stack.

use std::io::Read as _;
use std::path::Path;

use crate::error::InputError;

const MIB: usize = 1024 * 1024;
const MAX_BYTES: usize = 64 * MIB;
pub const MAX_VALUES: usize = 1_000_000;
const MAX_DEPTH: usize = 100;
const MAX_SEPARATORS: usize = 1_000_000;

/// Reads a file that is within the limit of size; `-` is standard input.
pub fn read(path: &Path) -> Result<Vec<u8>, InputError> {
    read_as(&path.display().to_string(), path)
}

/// Like [`read`], with this name in an error.
pub fn read_as(name: &str, path: &Path) -> Result<Vec<u8>, InputError> {
    // One byte more than the limit shows that the file exceeds it.
    let max_read_bytes = MAX_BYTES as u64 + 1;
    let mut bytes = Vec::new();
    let result = if path.as_os_str() == "-" {
        std::io::stdin()
            .take(max_read_bytes)
            .read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(max_read_bytes).read_to_end(&mut bytes))
    };

    let length = result.map_err(|error| InputError(format!("{name}: {error}")))?;
    if length > MAX_BYTES {
        return Err(InputError(format!("{name}: {}", Limit::Size)));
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
    /// Too many of the named items.
    Count(&'static str),
}

impl std::fmt::Display for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const COUNTED: &str = "counting what aliases repeat and what strings embed";
        match self {
            Self::Size => write!(f, "larger than the limit of {} MiB", MAX_BYTES / MIB),
            Self::Text => write!(
                f,
                "more text than the limit of {} MiB, {COUNTED}",
                MAX_BYTES / MIB
            ),
            Self::Values => write!(f, "more than the limit of {MAX_VALUES} values, {COUNTED}"),
            Self::Count(items) => write!(f, "more than the limit of {MAX_VALUES} {items}"),
            Self::Depth => write!(f, "nested deeper than the limit of {MAX_DEPTH} levels"),
            Self::Separators => {
                write!(
                    f,
                    "more than the limit of {MAX_SEPARATORS} separators in one string or bracket of YAML"
                )
            }
        }
    }
}

/// The size of a part of a file once its aliases are expanded.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent {
    pub values: usize,
    pub bytes: usize,
}

impl Extent {
    /// Adds `more`, and fails if the sum exceeds a limit.
    pub fn grow(&mut self, more: Self) -> Result<(), Limit> {
        self.values += more.values;
        self.bytes += more.bytes;

        if self.values > MAX_VALUES {
            Err(Limit::Values)
        } else if self.bytes > MAX_BYTES {
            Err(Limit::Text)
        } else {
            Ok(())
        }
    }
}

pub fn check_size(bytes: usize) -> Result<(), Limit> {
    if bytes > MAX_BYTES {
        Err(Limit::Size)
    } else {
        Ok(())
    }
}

/// Fails if there are too many `items`, such as the lines or the words of an input.
pub fn check_count(count: usize, items: &'static str) -> Result<(), Limit> {
    if count > MAX_VALUES {
        Err(Limit::Count(items))
    } else {
        Ok(())
    }
}

/// Counts the values of a JSON text before it is parsed, because a parsed value takes many times
/// the memory of its text.
pub fn check_json(text: &[u8]) -> Result<(), Limit> {
    let mut count = 0;
    let mut is_in_string = false;

    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => {
                bytes.next();
            }
            b',' | b'[' | b'{' if !is_in_string => {
                count += 1;
                check_count(count, "values")?;
            }
            _ => {}
        }
    }

    Ok(())
}

pub fn check_depth(depth: usize) -> Result<(), Limit> {
    if depth > MAX_DEPTH {
        Err(Limit::Depth)
    } else {
        Ok(())
    }
}

pub fn check_separators(count: usize) -> Result<(), Limit> {
    if count > MAX_SEPARATORS {
        Err(Limit::Separators)
    } else {
        Ok(())
    }
}
