//! Reads a plugin configuration with the filter's own loader, and reports its messages unchanged.

use idempotency::config::{self, Config, ConfigError, ConfigErrors, ConfigWarning};
use idempotency_manifest::{File, Filter, Group, Plugin, Set};

use crate::codes::Code;
use crate::report::{FilterSummary, Finding, Report};

/// Says what `idempotency run` makes of a bare plugin configuration; `None` if the filter gets it as it is written.
pub type ConfigLoader<'a> = dyn FnMut(&File, &Plugin) -> Option<LoadedConfig> + 'a;

/// The configuration that the filter gets with its warnings, or all mistakes.
pub type LoadedConfig = Result<(String, Vec<ConfigWarning>), Vec<ConfigError>>;

/// Replaces each configuration that the judge completes. Returns the judgement of each group.
pub fn complete(set: &mut Set, judge: &mut ConfigLoader<'_>) -> Vec<Option<LoadedConfig>> {
    let of_group = |group: &mut Group| {
        let plugin = &mut group
            .manifest
            .filters
            .first_mut()
            .filter(|it| it.plugin.is_bare)?
            .plugin;
        let judgement = judge(set.files.get(*group.files.first()?)?, plugin)?;
        if let Ok((json, _)) = &judgement {
            plugin.json = json.clone().into_bytes();
        }
        Some(judgement)
    };
    set.groups.iter_mut().map(of_group).collect()
}

/// Adds the filter to the report. Returns its configuration, unless that has errors.
pub fn load(
    filter: &Filter,
    judgement: Option<&LoadedConfig>,
    report: &mut Report,
) -> Option<Config> {
    let plugin = &filter.plugin;
    let loaded = match judgement {
        Some(Err(errors)) => Err(ConfigErrors(errors.clone())),
        Some(Ok((_, warnings))) => {
            config::load(&plugin.json).map(|config| (config, warnings.clone()))
        }
        None => config::load_with_warnings(&plugin.json),
    };
    let config = match loaded {
        Ok((config, warnings)) => {
            for warning in warnings {
                let place = (
                    &*setting_path(filter, &warning.path),
                    plugin.span_at(&warning.path),
                );
                report.push(Finding::from_loader_warning(&warning, &config, place));
            }
            check_numbers(filter, report);
            Some(config)
        }
        Err(errors) => {
            for error in errors.0 {
                let span = plugin.error_span(&error);
                let advice = plugin.advice(&error);
                report.error(
                    Code::Config,
                    (&setting_path(filter, &error.path), span),
                    error.message,
                    advice,
                );
            }
            None
        }
    };
    report
        .filters
        .push(FilterSummary::new(filter, config.as_ref()));
    config
}

/// The path of a setting in the filter's file.
fn setting_path(filter: &Filter, setting: &str) -> String {
    match (filter.path.as_str(), setting) {
        ("", only) | (only, "") => only.to_owned(),
        (path, setting) => format!("{path}: {setting}"),
    }
}

fn check_numbers(filter: &Filter, report: &mut Report) {
    for number in filter.plugin.grouped_numbers() {
        let (written, read) = (number.unquoted.as_deref(), number.integer());
        let message = format!(
            "{} is read as {}",
            written.unwrap_or_default(),
            read.unwrap_or_default()
        );
        let at = (filter.path.as_str(), number.span());
        report.warn(
            Code::AmbiguousNumber,
            at,
            message,
            "write the number without a point",
        );
    }
}
