//! Saves and restores the files that a command leaves in its folder.
//!
//! A fixture has each file below a line `======== PATH`. What differs from one test to the next,
//! such as a port, is a placeholder in it.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use testkit::files::read;
use testkit::scratch::Scratch;

/// Begins the line with the path of the file that follows.
const MARK: &str = "\n======== ";

pub struct Folder {
    pub scratch: Scratch,
    /// Each placeholder, with the text that it stands for in this folder.
    placeholders: Vec<(String, String)>,
}

impl Folder {
    pub fn new() -> Self {
        let scratch = Scratch::new();
        let path = scratch.path().display().to_string();

        Self {
            scratch,
            placeholders: vec![("$FOLDER".to_owned(), path)],
        }
    }

    pub fn path(&self) -> &Path {
        self.scratch.path()
    }

    pub fn add_placeholder(&mut self, placeholder: &str, text: &str) {
        self.placeholders
            .push((placeholder.to_owned(), text.to_owned()));
    }

    /// Replaces a port only in an address, because another number may have the same digits.
    pub fn add_port(&mut self, placeholder: &str, port: u16) {
        for before in ["port_value: ", "127.0.0.1:", "127.0.0.1_"] {
            self.add_placeholder(
                &format!("{before}{placeholder}"),
                &format!("{before}{port}"),
            );
        }
    }

    /// The files in `subfolder` whose names begin with `prefix`, sorted.
    pub fn files_in(&self, subfolder: &str, prefix: &str) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for entry in self.path().join(subfolder).read_dir().unwrap() {
            let entry = entry.unwrap();
            if entry.file_name().to_str().unwrap().starts_with(prefix) {
                paths.push(entry.path());
            }
        }

        paths.sort();
        paths
    }

    /// Joins files of this folder into the text of a fixture.
    pub fn save(&self, paths: &[PathBuf]) -> String {
        let mut all = String::new();
        for path in paths {
            let name = path.strip_prefix(self.path()).unwrap();
            write!(all, "{MARK}{}\n{}", name.display(), read(path)).unwrap();
        }

        for (placeholder, text) in &self.placeholders {
            all = all.replace(text, placeholder);
        }
        all
    }

    /// Writes the files of a fixture, and returns their paths.
    pub fn restore(&self, fixture: &str) -> Vec<String> {
        let mut all = fixture.to_owned();
        for (placeholder, text) in &self.placeholders {
            all = all.replace(placeholder, text);
        }

        let mut paths = Vec::new();
        for file in all.split(MARK).skip(1) {
            let (name, text) = file.split_once('\n').unwrap();
            paths.push(self.scratch.put(name, text));
        }
        paths
    }
}
