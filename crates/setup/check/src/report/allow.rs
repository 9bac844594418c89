//! Suppresses the findings that the user has reviewed: `--allow CODE`, `--allow CODE@PLACE`, and
//! the same in a comment.

use std::path::Path;

use envoy_yaml::{File, Plugin, decode_lossy};
use idempotency::config::{Config, ConfigWarning, Setting, settings};

use super::{Finding, Resource, Severity};
use crate::codes::Code;
use crate::spelling::did_you_mean;

/// Begins a comment that allows warnings of its file.
pub(super) const COMMENT: &str = "# validate --allow ";

/// Which `# validate --allow` comments of the checked files count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comments {
    /// Also those of the xDS files that a file refers to.
    All,
    OfFile,
    /// A comment that accepts a change does so for good, and so hides each later one of its kind.
    OfFileButForChanges,
}

/// One `--allow`: a code, and perhaps a place, whose findings the user has accepted.
#[derive(Debug)]
pub struct Allowance {
    code: String,
    place: Option<String>,
    is_used: bool,
}

impl Allowance {
    /// Parses `CODE` or `CODE@PLACE`.
    pub fn new(text: &str) -> Self {
        let (code, place) = match text.split_once('@') {
            Some((code, place)) => (code, Some(place)),
            None => (text, None),
        };

        Self {
            code: code.to_owned(),
            place: place.map(str::to_owned),
            is_used: false,
        }
    }

    /// Collects the allowances from a file's `# validate --allow` comments.
    pub fn in_comments(file: &[u8]) -> Vec<Self> {
        allowed_by_comments(file)
            .iter()
            .map(|text| Self::new(text))
            .collect()
    }

    pub fn accepts_change(&self) -> bool {
        Code::from_name(&self.code).is_some_and(Code::is_change)
    }

    /// Returns whether the allowance suppresses this finding, and if so marks it as used.
    pub fn try_suppress(&mut self, file: &str, finding: &Finding) -> bool {
        let covers = self.has_code(finding)
            && self
                .place
                .as_deref()
                .is_none_or(|place| is_at(place, file, finding));
        self.is_used |= covers;
        covers
    }

    /// Explains why the allowance has suppressed nothing; call it after all findings were checked.
    /// An unused allowance is fine if its code is valid and it names no place.
    pub fn error(&self) -> Option<String> {
        if self.is_used {
            return None;
        }

        let code = &self.code;
        if code == Code::Config.name() {
            return Some(
                "--allow config has no effect: name the setting, such as on_failure".to_owned(),
            );
        }
        if Code::from_name(code).is_none() && !is_setting(code, &settings()) {
            let suggestion = did_you_mean(code, Code::names());
            return Some(format!(
                "--allow {code}: there is no such code or setting{suggestion}"
            ));
        }

        let place = self.place.as_ref()?;
        Some(format!("--allow {code}@{place} matches no finding"))
    }

    /// Whether the allowance names the finding's code, or for a warning of the loader, its setting.
    /// An error in the configuration can't be allowed: the filter does not load with it.
    fn has_code(&self, finding: &Finding) -> bool {
        if finding.code != Code::Config {
            let mut codes = finding.suspected_code.iter().chain([&finding.code]);
            return codes.any(|code| code.name() == self.code);
        }

        finding.severity == Severity::Warning
            && finding.path.rsplit(['.', ' ']).next() == Some(&self.code)
    }
}

/// The arguments of a file's `# validate --allow` comments.
pub fn allowed_by_comments(file: &[u8]) -> Vec<String> {
    let text = decode_lossy(file);
    let lines = text.split(['\n', '\r']);

    lines
        .filter_map(allowed_by_line)
        .map(str::to_owned)
        .collect()
}

/// A comment that was copied from a message or a page may have other spaces, and a full stop.
fn allowed_by_line(line: &str) -> Option<&str> {
    let mut words = line.trim_start().strip_prefix('#')?.split_whitespace();
    let mut expected = COMMENT.split_whitespace().skip(1);
    if !expected.all(|word| words.next() == Some(word)) {
        return None;
    }

    Some(words.next()?.trim_end_matches('.'))
}

/// Whether one of these arguments of `--allow` covers a finding in this file.
pub fn is_allowed(finding: &Finding, file: &str, allowed: &[String]) -> bool {
    allowed
        .iter()
        .any(|text| Allowance::new(text).try_suppress(file, finding))
}

/// The warnings about `config` that the comments of a file allow. `written` is the configuration as
/// that file has it.
pub fn allowed_warnings(
    file: &File,
    written: &Plugin,
    config: &Config,
    mut warnings: Vec<ConfigWarning>,
) -> Vec<ConfigWarning> {
    let mut allowances = Allowance::in_comments(&file.bytes);

    warnings.retain(|warning| {
        let span = written.span_at(&warning.path);
        let finding = Finding::from_loader_warning(warning, config, (&warning.path, span));
        allowances
            .iter_mut()
            .any(|allowance| allowance.try_suppress(&file.name, &finding))
    });

    warnings
}

fn is_setting(name: &str, settings: &[Setting]) -> bool {
    settings
        .iter()
        .any(|setting| setting.name == name || is_setting(name, setting.kind.settings()))
}

/// Whether the finding is at a place, which is `FILE`, `FILE:PART` or `PART`.
fn is_at(place: &str, file: &str, finding: &Finding) -> bool {
    if is_file(place, file) || is_part(place, finding) {
        return true;
    }

    // Both a file's name and a part can contain colons.
    place
        .match_indices(':')
        .filter_map(|(colon, _)| Some((place.get(..colon)?, place.get(colon + 1..)?)))
        .any(|(name, part)| {
            is_file(name, file) && (is_line(part, finding) || is_part(part, finding))
        })
}

fn is_line(part: &str, finding: &Finding) -> bool {
    part.parse()
        .is_ok_and(|line| finding.span.known_line() == Some(line))
}

fn is_file(name: &str, file: &str) -> bool {
    let canonical = |path: &str| Path::new(path).canonicalize().ok();
    name == file || canonical(name).is_some_and(|name| Some(name) == canonical(file))
}

/// Whether the finding is in a part, which is a path, `KIND/NAME`, `KIND/NAMESPACE/NAME` or
/// `rule/NAME`.
fn is_part(part: &str, finding: &Finding) -> bool {
    if part.is_empty() {
        return false;
    }

    let is_resource = finding
        .resource
        .as_ref()
        .is_some_and(|resource| names_resource(part, resource));
    let is_rule = part
        .strip_prefix("rule/")
        .is_some_and(|name| finding.rule.as_deref() == Some(name));

    is_resource || is_rule || is_below(&finding.path, part)
}

fn names_resource(part: &str, resource: &Resource) -> bool {
    match *part.split('/').collect::<Vec<_>>() {
        [kind, name] => kind.eq_ignore_ascii_case(&resource.kind) && name == resource.name,
        [kind, namespace, name] => {
            kind.eq_ignore_ascii_case(&resource.kind)
                && namespace == resource.namespace
                && name == resource.name
        }
        _ => false,
    }
}

/// Whether `path`, or an inner path that follows a `: ` in it, is `ancestor` or lies below that.
fn is_below(path: &str, ancestor: &str) -> bool {
    let inner_paths = path
        .match_indices(": ")
        .filter_map(|(colon, _)| path.get(colon + 2..));

    inner_paths
        .chain([path])
        .filter_map(|path| path.strip_prefix(ancestor))
        .any(|rest| rest.is_empty() || rest.starts_with(['.', '[', ':']))
}
