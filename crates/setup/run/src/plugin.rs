//! The configuration that Envoy gets from a file.

use std::time::Duration;

use envoy_templates::defaults::TIMEOUT;
use envoy_templates::max_client_wait;
use envoy_templates::run::{ForwardedKey, HiddenHeader};
use envoy_yaml::{File, Node};
use idempotency::config::{Config, ConfigWarning, InFlight};
use idempotency_check::{
    Code, allowed_by_comments, allowed_warnings, check_filled_in, is_allowed, rule_warnings,
    run_warnings,
};
use idempotency_settings::Completed;

use crate::Setup;
use crate::error::Error;
use crate::stop_limit::stop_limit;

/// The filter's configuration, checked and completed, and the time limits that Envoy needs for it.
pub struct Plugin {
    pub json: String,
    pub config: Config,
    /// The file's field `run`, from which the options were taken at the start.
    pub run: Option<serde_json::Value>,
    /// The warnings, without those that comments in the file allow.
    pub warnings: Vec<String>,
    /// How long the service may take to begin a response that passes the main listener.
    pub timeout: Duration,
    /// The longest `execute_timeout`.
    pub execute_timeout: Option<Duration>,
    /// What `--forward-key-as` does under these rules.
    pub forwarded_key: Option<ForwardedKey>,
    /// The headers that the filter sees only from trusted peers.
    pub hidden_headers: Vec<HiddenHeader>,
}

impl Plugin {
    /// Completes the file's configuration with the settings of `run`, checks it, and works out the
    /// time limits.
    pub fn load(file: &File, setup: &Setup<'_>) -> Result<Self, Error> {
        check_filled_in(file, &[])?;
        let source = file.plugin(None)?;
        let has_file = setup.options.config_path.is_some();
        let completed =
            setup
                .settings
                .check_for_run(&source)
                .map_err(|errors| match errors.first() {
                    // Without a file, a line and a setting would mean nothing to the user.
                    Some(error) if !has_file => {
                        Error::usage(format!("{}: {}", file.name, error.message))
                    }
                    _ => file.describe_errors(&source, &errors).into(),
                });
        let Completed {
            json,
            config,
            mut warnings,
        } = completed?;
        check_environment(&config, file)?;
        warnings.extend(rule_warnings(&config));

        let allowed = allowed_warnings(file, &source, &config, warnings.clone());
        let mut warnings: Vec<String> = warnings
            .iter()
            .filter(|warning| !allowed.contains(warning))
            .map(|warning| warning_text(warning, &config, has_file))
            .collect();
        warnings.dedup();

        let proxy = &setup.options.proxy;
        let mut accepted = allowed_by_comments(&file.bytes);
        accepted.extend_from_slice(&setup.options.allow);

        for found in run_warnings(file, &config, proxy.listen, &proxy.trust)? {
            if is_allowed(&found, &file.name, &accepted) {
                continue;
            }
            warnings.push(format!(
                "{}; {} [{}]",
                found.message, found.advice, found.code
            ));
        }

        let execute_timeout = config.longest_execute_timeout();
        let client_timeout = proxy.timeouts.client;
        let timeout = client_timeout.unwrap_or_else(|| default_timeout(&config));

        let forwarded_key = setup.settings.forwarded_key(&config);
        let forwarded_key = forwarded_key.map_err(|error| error.on_command_line())?;

        // The headers are hidden for all rules, so an acceptance for one place doesn't count.
        let forgeable = Code::ScopeForgeable.name();
        let hidden_headers = if accepted.iter().any(|code| code == forgeable) {
            Vec::new()
        } else {
            HiddenHeader::all(&config, &proxy.trust)
        };

        Ok(Self {
            json,
            config,
            run: source.run().map(Node::to_json),
            warnings,
            timeout,
            execute_timeout,
            forwarded_key,
            hidden_headers,
        })
    }

    /// How long a stop waits for the running requests.
    pub fn stop_limit(&self) -> Duration {
        stop_limit(&self.config, self.timeout)
    }

    /// The idle time after which a request counts as hung, even if its client no longer waits.
    pub fn hang_timeout(&self) -> Duration {
        self.max_request_time(self.execute_timeout)
    }

    /// The idle time after which a request counts as hung while its client still waits.
    pub fn idle_timeout(&self) -> Duration {
        self.max_request_time(max_client_wait(&self.config).map(|(limit, _)| limit))
    }

    /// Returns the longest time that a request can take, with a margin: it may wait for another
    /// one, and then run itself, inline or for the time in `detached`.
    fn max_request_time(&self, detached: Option<Duration>) -> Duration {
        let waiting = self
            .config
            .active_rules()
            .filter(|rule| rule.in_flight == InFlight::Wait);
        let wait = waiting
            .map(|rule| rule.wait_timeout)
            .max()
            .unwrap_or_default();
        wait + self.timeout.max(detached.unwrap_or_default()) + Duration::from_secs(10)
    }
}

/// Fails if an environment variable that the configuration names is not set.
fn check_environment(config: &Config, file: &File) -> Result<(), Error> {
    for name in config.environment_variables() {
        if std::env::var_os(name).is_none() {
            let cost = if config.redis().is_none() {
                "A restart empties the embedded store, so retries of earlier requests run again"
            } else {
                "If it holds a key that records were written with, use the same key, or their retries are refused"
            };
            return Err(Error::usage(format!(
                "{}: the environment variable {name} is not set: set it, and start the command. {cost}",
                file.name
            )));
        }
    }
    Ok(())
}

/// Formats a warning about the configuration. Without a file, a warning names the flag in place of
/// the setting.
fn warning_text(warning: &ConfigWarning, config: &Config, has_file: bool) -> String {
    if has_file || warning.path.as_str() != "defaults.labels" {
        return warning.to_string();
    }
    if config.redis().is_none() {
        return "--labels has no effect while the records are in memory: add --store records.db. \
            The restart empties the memory, so retries of earlier requests run again"
            .to_owned();
    }
    format!("--labels: {}", warning.message)
}

/// The longest time that a rule lets a client wait, and at least [`TIMEOUT`].
fn default_timeout(config: &Config) -> Duration {
    config
        .active_rules()
        .filter_map(|rule| rule.respond_timeout.or(rule.execute_timeout()))
        .fold(TIMEOUT, Duration::max)
}
