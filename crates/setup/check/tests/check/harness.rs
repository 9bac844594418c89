//! Runs `validate` in process.

use std::path::{Path, PathBuf};
use std::sync::Once;

use idempotency_check::{Finding, Options, Styles, Validation};
use idempotency_protect::commands::snippet::{Baseline, compare};
use idempotency_protect::commands::validate;
use serde_json::Value;
use testkit::files::project;
use testkit::findings::Validator;

/// Texts with their expected findings, which one run of `validate --separately` checks. A case
/// lists all its errors and warnings as `SEVERITY/CODE WORDS`, with words of the finding's message,
/// advice or line.
pub type Cases = testkit::findings::Cases<Check>;

/// One run, with the options of the command. Its working directory is the root of the repository.
pub struct Check {
    options: Options,
    /// What the output leaves out of file names.
    prefix: Option<String>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Checked {
    /// As the command's exit code: 0 if the files pass, 1 if they don't, and 2 if they can't be
    /// read.
    pub code: i32,
    pub out: String,
}

impl Check {
    pub fn new(files: impl IntoIterator<Item: Into<PathBuf>>) -> Self {
        let options = Options {
            files: files.into_iter().map(Into::into).collect(),
            ..Options::default()
        };
        Self {
            options,
            prefix: None,
        }
    }

    /// The paths, and the file names of the output, are relative to `folder`.
    pub fn in_folder(folder: &Path, paths: &[&str]) -> Self {
        let prefix = Some(format!("{}/", folder.display()));
        Self {
            prefix,
            ..Self::new(paths.iter().map(|path| folder.join(path)))
        }
    }

    pub fn strict(mut self) -> Self {
        self.options.strict = true;
        self
    }

    pub fn separately(mut self) -> Self {
        self.options.separately = true;
        self
    }

    pub fn allow(mut self, code: &str) -> Self {
        self.options.allow.push(code.to_owned());
        self
    }

    pub fn against(mut self, old: impl Into<PathBuf>) -> Self {
        self.options.against.push(old.into());
        self
    }

    pub fn run(self) -> Checked {
        self.run_with(|validation| validation.to_text(&Styles::default()))
    }

    pub fn run_json(self) -> Checked {
        self.run_with(|validation| format!("{:#}", validation.to_json()))
    }

    fn run_with(self, print: fn(&Validation) -> String) -> Checked {
        enter_project_root();
        let (code, out) = match validate(&self.options, &mut |_, _| None, true) {
            Ok(validation) => (i32::from(!validation.has_passed()), print(&validation)),
            Err(error) => (2, format!("{error}\n")),
        };
        Checked {
            code,
            out: self
                .prefix
                .iter()
                .fold(out, |out, prefix| out.replace(prefix, "")),
        }
    }
}

impl Validator for Check {
    fn validate_separately(files: &[String], allow: &str) -> String {
        // The cases build on the shipped bootstraps, which have no authentication.
        let check = Self::new(files).separately().allow("scope-forgeable");
        check.allow(allow).run_json().out
    }
}

impl Checked {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts the exit code, and that the output contains `says`.
    #[track_caller]
    pub fn expect(self, code: i32, says: &str) -> Self {
        assert!(
            self.code == code && self.out.contains(says),
            "expected {code} and {says:?}: {self:#?}"
        );
        self
    }
}

/// The shipped files name their xDS files from there. All tests share the directory, so none may
/// change it.
pub fn enter_project_root() {
    static ENTER_ROOT: Once = Once::new();
    ENTER_ROOT.call_once(|| std::env::set_current_dir(project("")).unwrap());
}

/// The findings of `envoy-snippet` about a `new` file that is compared with an `old` one.
pub fn compare_generated(new: &envoy_yaml::File, old: PathBuf) -> Vec<Finding> {
    let baseline = Baseline {
        replaced: Some(new.name.as_ref()),
        against: &[old],
        allow: &[],
    };
    compare(baseline, &new.lossy_text(), Vec::new())
        .unwrap()
        .0
        .findings()
}
