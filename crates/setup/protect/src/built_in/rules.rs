//! The filter's settings under `run`, and what the routes need for them.

use std::path::PathBuf;
use std::time::Duration;

use envoy_templates::defaults::TIMEOUT;
use envoy_templates::max_client_wait;
use envoy_templates::run::{self, ForwardedKey, HiddenHeader, Run};
use envoy_yaml::{File, Loaded, Node, Span};
use idempotency::config::{Config, ConfigWarning, InFlight, ScopePart};
use idempotency_check::change::advice_to_take_downtime;
use idempotency_check::{
    Code, Finding, Severity, allowed_warnings, check_filled_in, is_allowed, rule_warnings,
    run_warnings,
};
use idempotency_settings::{Completed, Proxy, Settings};
use serde_json::{Map, Value};

use crate::accepted::Accepted;
use crate::error::Error;
use crate::noted::settings::restore;

/// What the command line and the section `run` say at the start.
pub struct Options {
    pub settings: Settings,
    /// What `settings` say about the proxy around the filter.
    pub proxy: Proxy,
    /// Where the filter's settings are from, to apply their changes. `None` if flags have made them.
    pub path: Option<PathBuf>,
    /// The codes of `--allow`.
    pub allow: Vec<String>,
    /// The ways in which the store can lose records.
    pub store_findings: Vec<Finding>,
}

/// The filter's settings, checked and completed, and the time limits that Envoy needs for them.
#[derive(Clone)]
pub struct Rules {
    pub settings: Loaded,
    /// The warnings, without those that comments in the file allow.
    pub warnings: Vec<String>,
    /// What `--forward-key-as` does under these rules.
    pub forwarded_key: Option<ForwardedKey>,
    /// The file's section `run`, from which the options were taken at the start.
    pub(super) section: Option<Value>,
    /// Those of the store, and a scope that any peer can forge.
    pub risks: Vec<Finding>,
    /// How long the service may take to begin a response that passes the main listener.
    pub(crate) timeout: Duration,
    /// The headers that the filter sees only from trusted peers.
    hidden_headers: Vec<HiddenHeader>,
}

impl Rules {
    /// Completes the file's settings with the `options`, checks them, and works out the time limits.
    pub fn load(file: &File, options: &Options) -> Result<Self, Error> {
        check_filled_in(file, &[])?;
        Self::complete(file, options, &Accepted::new(&options.allow, &[file]).all())
    }

    /// Loads `earlier` settings from the store's note in place of these, which are from `file`.
    pub fn fall_back(&self, earlier: Value, file: &File, options: &Options) -> Option<Self> {
        let noted = File {
            name: "the store's note".to_owned(),
            bytes: restore(earlier, file, &self.settings.config, &[])?,
        };
        let accepted = Accepted::new(&options.allow, &[file]).all();
        let rules = Self::complete(&noted, options, &accepted).ok()?;

        // Without verified tokens, each payment would be refused for its scope.
        let is_claim = |part: &ScopePart| matches!(part, ScopePart::JwtClaim { .. });
        let needs_tokens = rules
            .settings
            .config
            .active_rules()
            .flat_map(envoy_templates::scope_parts)
            .any(is_claim);
        (!needs_tokens || options.proxy.tokens.is_some()).then(|| Self {
            warnings: Vec::new(),
            section: self.section.clone(),
            ..rules
        })
    }

    fn complete(file: &File, options: &Options, accepted: &[String]) -> Result<Self, Error> {
        let source = file.plugin(None)?;
        let has_file = options.path.is_some();
        let completed =
            options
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

        let proxy = &options.proxy;
        let mut risks = options.store_findings.clone();
        for found in run_warnings(file, &config, proxy.listen, &proxy.trust)? {
            if is_allowed(&found, &file.name, accepted) {
                continue;
            }
            if found.code == Code::ScopeForgeable && found.needs_acceptance {
                risks.push(found);
                continue;
            }
            warnings.push(format!(
                "{}; {} [{}]",
                found.message, found.advice, found.code
            ));
        }

        let client_timeout = proxy.timeouts.client;
        let timeout = client_timeout.unwrap_or_else(|| default_timeout(&config));

        let forwarded_key = options.settings.forwarded_key(&config);
        let forwarded_key = forwarded_key.map_err(|error| error.on_command_line())?;

        // The headers are hidden for all rules, so an acceptance for one place doesn't count.
        let forgeable = Code::ScopeForgeable.name();
        let hidden_headers = if accepted.iter().any(|code| code == forgeable) {
            Vec::new()
        } else {
            HiddenHeader::all(&config, &proxy.trust)
        };

        Ok(Self {
            settings: Loaded { json, config },
            section: source.run().map(Node::to_json),
            risks,
            warnings,
            timeout,
            forwarded_key,
            hidden_headers,
        })
    }

    /// Renders the bootstrap of this Envoy with these rules.
    pub(crate) fn render(&self, envoy: &Run) -> String {
        let Loaded { json, config } = &self.settings;

        envoy.bootstrap(&run::Rules {
            json: &without_route_metadata(json),
            config,
            hidden_headers: &self.hidden_headers,
            timeout: self.timeout,
            execute_timeout: config.longest_execute_timeout().unwrap_or(self.timeout),
            idle_timeout: self.idle_timeout(),
            hang_timeout: self.hang_timeout(),
        })
    }

    /// The finding that the section `run` names another store than it does for the `running` rules.
    pub(crate) fn other_store(&self, running: &Self) -> Option<Finding> {
        let store = |rules: &Self| {
            ["store", "redis"].map(|name| rules.section.as_ref()?.get(name).cloned())
        };
        let downtime = advice_to_take_downtime(&running.settings.config)?;

        (store(self) != store(running)).then(|| {
            let message = "a change of the store under `run` needs a new Envoy, and retries run again if that store \
                lacks their records";
            let advice = format!(
                "undo it. Restart the command with it only if both stores have the same records. Otherwise {downtime}"
            );
            Finding::new(Severity::Warning, Code::ChangedStore, ("", Span::NONE), message.to_owned(), advice)
        })
    }

    /// The idle time after which a request counts as hung, even if its client no longer waits.
    pub fn hang_timeout(&self) -> Duration {
        self.max_request_time(self.settings.config.longest_execute_timeout())
    }

    /// The idle time after which a request counts as hung while its client still waits.
    fn idle_timeout(&self) -> Duration {
        self.max_request_time(max_client_wait(&self.settings.config).map(|(limit, _)| limit))
    }

    /// Returns the longest time that a request can take, with a margin: it may wait for another
    /// one, and then run itself, inline or for the time in `detached`.
    fn max_request_time(&self, detached: Option<Duration>) -> Duration {
        let waiting = self
            .settings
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

/// The built-in routes have no metadata, so the filter needn't ask Envoy for it at each payment.
fn without_route_metadata(json: &str) -> String {
    let Ok(mut settings) = serde_json::from_str::<Map<String, Value>>(json) else {
        return json.to_owned();
    };
    settings.insert("route_metadata".to_owned(), false.into());
    Value::Object(settings).to_string()
}
