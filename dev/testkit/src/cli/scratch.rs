//! Files that a test writes for itself.

/// A test's temporary directory.
pub struct Scratch(pub tempfile::TempDir);

impl Scratch {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// A directory with these files, each as its name and its text.
    pub fn with_files(files: &[(&str, &str)]) -> Self {
        let scratch = Self::new();
        for (name, text) in files {
            scratch.put(name, text);
        }
        scratch
    }

    pub fn path(&self) -> &std::path::Path {
        self.0.path()
    }

    pub fn put(&self, name: &str, text: &str) -> String {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Like [`Self::put`], for a file that can be executed.
    pub fn put_program(&self, name: &str, text: &str) -> String {
        let path = self.path().join(name);
        crate::files::write_program(&path, text);
        path.display().to_string()
    }

    /// Writes the configuration of a case of `tests/config/`.
    pub fn put_case(&self, name: &str) -> String {
        self.put(
            &format!("{name}.json"),
            &crate::config_cases::named(name).input,
        )
    }
}
