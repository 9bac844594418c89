//! The `idempotency` command's side of the configuration: schema, reference, `validate`, `explain`, `envoy-snippet`.

mod against;
mod curl;
mod direct;
mod explain;
mod explain_grpc;
mod files;
mod grpc;
mod limits;
mod matcher;
mod meshes;
mod native;
mod reader;
mod schema;
mod sets;
mod snippet;
mod spellings;
mod usage;
mod validate;

pub use testkit::files::{project, read};

/// A test's temporary directory.
pub struct Scratch(tempfile::TempDir);

impl Scratch {
    pub fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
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

    /// Writes the configuration of a case of `tests/config/`.
    pub fn put_case(&self, name: &str) -> String {
        self.put(&format!("{name}.json"), &testkit::config_cases::named(name).input)
    }
}
