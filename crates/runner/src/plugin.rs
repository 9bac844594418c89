//! The configuration that Envoy gets from a file.

use std::time::Duration;

use envoy_config::client_limit;
use envoy_config::defaults::TIMEOUT;
use idempotency::config::{Config, ConfigWarning, InFlight};
use idempotency_lint::allowed_warnings;
use idempotency_manifest::{File, Node};
use idempotency_options::Completed;

use crate::Setup;
use crate::error::Error;

/// A configuration that the filter accepts, and the time limits that Envoy needs for it.
pub struct Plugin {
    pub json: String,
    pub config: Config,
    /// The file's member `run`, from which the options were taken at the start.
    pub run: Option<serde_json::Value>,
    /// Without those that comments in the file allow.
    pub warnings: Vec<String>,
    /// How long the service may take to begin a response that passes the main listener.
    pub timeout: Duration,
    /// The longest `execute_timeout`.
    pub execute_timeout: Option<Duration>,
}

impl Plugin {
    pub fn load(file: &File, setup: &Setup<'_>) -> Result<Self, Error> {
        let source = file.plugin(None)?;
        let completed = setup.settings.judge(&source);
        let Completed {
            json,
            config,
            warnings,
        } = completed.map_err(
            |errors| match (&setup.options.config_path, errors.first()) {
                // Without a file, a line and a setting would mean nothing to the user.
                (None, Some(error)) => Error::usage(format!("{}: {}", file.name, error.message)),
                _ => file.mistakes(&source, &errors).into(),
            },
        )?;
        if let Some(unset) = config
            .environment_variables()
            .into_iter()
            .find(|name| std::env::var_os(name).is_none())
        {
            return Err(Error::usage(format!(
                "{}: the environment variable {unset} is not set: set it, and start the command",
                file.name
            )));
        }
        let allowed = allowed_warnings(file, &source, &config, warnings.clone());
        let shown =
            |warning: &ConfigWarning| match (&setup.options.config_path, warning.path.as_str()) {
                (None, "defaults.labels") if config.redis().is_none() => {
                    "--labels has no effect while the records are in memory: add --store records.db"
                        .to_owned()
                }
                (None, "defaults.labels") => format!("--labels: {}", warning.message),
                _ => warning.to_string(),
            };
        let mut warnings: Vec<String> = warnings
            .iter()
            .filter(|warning| !allowed.contains(warning))
            .map(shown)
            .collect();
        warnings.dedup();
        let execute_timeout = config.longest_execute_timeout();
        let of_rules = config
            .active_rules()
            .filter_map(|rule| rule.respond_timeout.or(rule.execute_timeout()));
        let timeout = setup
            .options
            .proxy
            .timeouts
            .client
            .unwrap_or_else(|| of_rules.fold(TIMEOUT, Duration::max));
        Ok(Self {
            json,
            config,
            run: source.run().map(Node::to_json),
            warnings,
            timeout,
            execute_timeout,
        })
    }

    /// The time after which a request without any progress hangs, also one whose client has left or has had its 504.
    pub fn hang_timeout(&self) -> Duration {
        self.beyond(self.execute_timeout)
    }

    /// The same for a request whose client still waits.
    pub fn idle_timeout(&self) -> Duration {
        self.beyond(client_limit(&self.config).map(|(limit, _)| limit))
    }

    /// A request may wait for another one, and then run itself: inline, or detached for this long.
    fn beyond(&self, detached: Option<Duration>) -> Duration {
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
