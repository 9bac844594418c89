//! Reads a plugin configuration with the filter's own loader, and reports its messages unchanged.
//!
//! A bare configuration is a file with no Envoy around it. `idempotency run` completes such a file
//! into the configuration that the filter gets.

use envoy_yaml::{File, Filter, Group, Plugin, Set};
use idempotency::config::{self, Config, ConfigError, ConfigErrors, ConfigWarning};

use crate::codes::Code;
use crate::report::{FilterSummary, Finding, Report};

/// Says what `idempotency run` makes of a bare plugin configuration; `None` if the filter gets it
/// as it is written.
pub type ConfigLoader<'a> = dyn FnMut(&File, &Plugin) -> Option<LoadedConfig> + 'a;

/// The configuration that the filter gets with its warnings, or all errors.
pub type LoadedConfig = Result<(String, Vec<ConfigWarning>), Vec<ConfigError>>;

/// Replaces each configuration that `loader` completes. Returns the loader's result for each group.
pub fn complete_configs(set: &mut Set, loader: &mut ConfigLoader<'_>) -> Vec<Option<LoadedConfig>> {
    set.groups
        .iter_mut()
        .map(|group| complete_group(group, &set.files, loader))
        .collect()
}

/// Runs `loader` on a group that is a bare plugin configuration, and replaces the configuration
/// with the result if that is valid. Returns `None` if there is nothing to complete.
fn complete_group(
    group: &mut Group,
    files: &[File],
    loader: &mut ConfigLoader<'_>,
) -> Option<LoadedConfig> {
    let plugin = &mut group.manifest.filters.first_mut()?.plugin;
    if !plugin.is_bare {
        return None;
    }

    let file = files.get(*group.files.first()?)?;
    let completed = loader(file, plugin)?;
    if let Ok((json, _)) = &completed {
        plugin.json = json.clone().into_bytes();
    }

    Some(completed)
}

/// Loads the filter's configuration, and adds its errors, warnings and summary to the report.
/// `completed` is the result of `complete_configs` for its group. Returns `None` if there are
/// errors.
pub fn load(
    filter: &Filter,
    completed: Option<&LoadedConfig>,
    report: &mut Report,
) -> Option<Config> {
    let json = &filter.plugin.json;
    let loaded = match completed {
        Some(Err(errors)) => Err(ConfigErrors(errors.clone())),
        Some(Ok((_, warnings))) => config::load(json).map(|config| (config, warnings.clone())),
        None => config::load_with_warnings(json),
    };

    let config = match loaded {
        Ok((config, warnings)) => {
            report_warnings(filter, &config, &warnings, report);
            check_numbers(filter, report);
            Some(config)
        }
        Err(errors) => {
            report_errors(filter, errors, report);
            None
        }
    };

    if !filter.is_copy {
        let summary = FilterSummary::new(filter, config.as_ref());
        report.filters.push(summary);
    }
    config
}

fn report_warnings(
    filter: &Filter,
    config: &Config,
    warnings: &[ConfigWarning],
    report: &mut Report,
) {
    for warning in warnings {
        let path = setting_path(filter, &warning.path);
        let span = filter.plugin.span_at(&warning.path);
        report.push(Finding::from_loader_warning(warning, config, (&path, span)));
    }
}

fn report_errors(filter: &Filter, errors: ConfigErrors, report: &mut Report) {
    for error in errors.0 {
        let path = setting_path(filter, &error.path);
        let span = filter.plugin.error_span(&error);
        let advice = filter.plugin.advice(&error);
        report.error(Code::Config, (&path, span), error.message, advice);
    }
}

/// The path of a setting in the filter's file.
fn setting_path(filter: &Filter, setting: &str) -> String {
    let path = &filter.path;
    if path.is_empty() {
        setting.to_owned()
    } else if setting.is_empty() {
        path.clone()
    } else {
        format!("{path}: {setting}")
    }
}

/// Warns of numbers such as `1.000`, whose point looks like a thousands separator but is read as a
/// decimal point.
fn check_numbers(filter: &Filter, report: &mut Report) {
    for number in filter.plugin.grouped_numbers() {
        let written = number.unquoted.as_deref().unwrap_or_default();
        let read = number.integer().unwrap_or_default();

        let message = format!("{written} is read as {read}");
        let at = (filter.path.as_str(), number.span());
        report.warn(
            Code::AmbiguousNumber,
            at,
            message,
            "write the number without a point",
        );
    }
}
