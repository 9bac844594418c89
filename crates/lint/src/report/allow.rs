//! Suppresses the findings that the user has reviewed: `--allow CODE`, `--allow CODE@PLACE`, and the same in a comment.

use std::path::Path;

use idempotency::config::{Config, ConfigWarning, Setting, settings};
use idempotency_manifest::{File, Plugin};

use super::{Finding, Severity};
use crate::codes::Code;
use crate::spelling::did_you_mean;

/// Begins a comment that allows warnings of its file.
const COMMENT: &str = "# validate --allow ";

#[derive(Debug)]
pub struct Allowance {
    code: String,
    place: Option<String>,
    is_used: bool,
}

impl Allowance {
    pub fn new(text: &str) -> Self {
        let (code, place) = text
            .split_once('@')
            .map_or((text, None), |(code, place)| (code, Some(place)));
        Self {
            code: code.to_owned(),
            place: place.map(str::to_owned),
            is_used: false,
        }
    }

    pub fn in_comments(file: &[u8]) -> Vec<Self> {
        let text = String::from_utf8_lossy(file);
        let comments = text
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix(COMMENT));
        comments
            .filter_map(|rest| rest.split_whitespace().next())
            .map(Self::new)
            .collect()
    }

    pub fn covers(&mut self, file: &str, finding: &Finding) -> bool {
        let covers = self.has_code(finding)
            && self
                .place
                .as_deref()
                .is_none_or(|it| is_at(it, file, finding));
        self.is_used |= covers;
        covers
    }

    /// What is wrong with it, once it has seen all findings.
    pub fn mistake(&self) -> Option<String> {
        let Self {
            code,
            place,
            is_used: false,
        } = self
        else {
            return None;
        };
        if code == Code::Config.name() {
            return Some(
                "--allow config has no effect: name the setting, such as on_failure".to_owned(),
            );
        }
        if Code::from_name(code).is_none() && !is_setting(code, &settings()) {
            let meant = did_you_mean(code, Code::names());
            return Some(format!(
                "--allow {code}: there is no such code or setting{meant}"
            ));
        }
        place
            .as_ref()
            .map(|place| format!("--allow {code}@{place} matches no finding"))
    }

    /// An error in the configuration can't be allowed: the filter does not load with it.
    fn has_code(&self, finding: &Finding) -> bool {
        if finding.code != Code::Config {
            return finding.code.name() == self.code;
        }
        finding.severity == Severity::Warning
            && finding.path.rsplit(['.', ' ']).next() == Some(&self.code)
    }
}

/// The warnings about `config` that the comments of a file allow. `written` is the configuration as that file has it.
pub fn allowed_warnings(
    file: &File,
    written: &Plugin,
    config: &Config,
    mut warnings: Vec<ConfigWarning>,
) -> Vec<ConfigWarning> {
    let mut allowances = Allowance::in_comments(&file.bytes);
    warnings.retain(|warning| {
        let finding = Finding::from_loader_warning(
            warning,
            config,
            (&warning.path, written.span_at(&warning.path)),
        );
        allowances
            .iter_mut()
            .any(|allowance| allowance.covers(&file.name, &finding))
    });
    warnings
}

fn is_setting(name: &str, settings: &[Setting]) -> bool {
    settings
        .iter()
        .any(|setting| setting.name == name || is_setting(name, setting.kind.settings()))
}

/// A place is `FILE`, `FILE:PART` or `PART`.
fn is_at(place: &str, file: &str, finding: &Finding) -> bool {
    let splits = place
        .match_indices(':')
        .filter_map(|(at, _)| Some((place.get(..at)?, place.get(at + 1..)?)));
    let is_line = |part: &str| {
        part.parse()
            .is_ok_and(|line| finding.span.known_line() == Some(line))
    };
    is_file(place, file) || is_part(place, finding) || { splits }
        .any(|(name, part)| is_file(name, file) && (is_line(part) || is_part(part, finding)))
}

fn is_file(name: &str, file: &str) -> bool {
    let real = |path: &str| Path::new(path).canonicalize().ok();
    name == file || real(name).is_some_and(|name| Some(name) == real(file))
}

/// A part is a path, `KIND/NAME`, `KIND/NAMESPACE/NAME` or `rule/NAME`.
fn is_part(part: &str, finding: &Finding) -> bool {
    if part.is_empty() {
        return false;
    }
    let inner = finding
        .path
        .match_indices(": ")
        .filter_map(|(at, _)| finding.path.get(at + 2..));
    let mut rests = inner
        .chain([finding.path.as_str()])
        .filter_map(|path| path.strip_prefix(part));
    let is_resource =
        finding
            .resource
            .as_ref()
            .is_some_and(|it| match *part.split('/').collect::<Vec<_>>() {
                [kind, name] => kind.eq_ignore_ascii_case(&it.kind) && name == it.name,
                [kind, namespace, name] => {
                    kind.eq_ignore_ascii_case(&it.kind)
                        && namespace == it.namespace
                        && name == it.name
                }
                _ => false,
            });
    is_resource
        || part
            .strip_prefix("rule/")
            .is_some_and(|name| finding.rule.as_deref() == Some(name))
        || rests.any(|rest| rest.is_empty() || rest.starts_with(['.', '[', ':']))
}
