//! Notices that files have changed, however an editor or a tool writes or replaces them.

use std::path::{Path, PathBuf};

use envoy_yaml::InputError;
use envoy_yaml::limits::read;

/// For how many polls a new content must stay the same, so that a file that is being written is not
/// used.
const STEADY_POLLS: u8 = 3;

/// The bytes of the files, or why one can't be read.
pub type Content = Result<Vec<u8>, InputError>;

pub struct Watch {
    paths: Vec<PathBuf>,
    reported: Content,
    latest: Content,
    steady_polls: u8,
}

impl Watch {
    /// Watches a file that had these bytes. `None` for a pipe, which can be read only once.
    pub fn new(path: &Path, bytes: Vec<u8>) -> Option<Self> {
        path.is_file()
            .then(|| Self::with_content(vec![path.to_owned()], Ok(bytes)))
    }

    /// Watches files that change together, from now on.
    pub fn together(paths: Vec<PathBuf>) -> Self {
        let content = read_all(&paths);
        Self::with_content(paths, content)
    }

    fn with_content(paths: Vec<PathBuf>, content: Content) -> Self {
        Self {
            paths,
            reported: content.clone(),
            latest: content,
            steady_polls: 0,
        }
    }

    /// The content at the start, or the last that was returned.
    pub const fn content(&self) -> &Content {
        &self.reported
    }

    /// Returns what the files have at this moment, and takes it as reported.
    pub fn read(&mut self) -> Content {
        self.reported = read_all(&self.paths);
        self.reported.clone()
    }

    /// Reads the files, and returns each new content once.
    pub fn poll(&mut self) -> Option<Content> {
        let content = read_all(&self.paths);
        self.steady_polls = if content == self.latest {
            self.steady_polls.saturating_add(1)
        } else {
            0
        };
        self.latest = content;

        if self.steady_polls < STEADY_POLLS || self.latest == self.reported {
            return None;
        }
        self.reported.clone_from(&self.latest);
        Some(self.latest.clone())
    }
}

fn read_all(paths: &[PathBuf]) -> Content {
    let mut content = Vec::new();
    for path in paths {
        content.extend(read(path)?);
    }
    Ok(content)
}
