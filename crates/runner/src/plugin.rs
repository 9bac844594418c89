//! Completes a configuration with what the command provides: the store, and the way of detached executions.

use std::time::Duration;

use envoy_configuration::defaults::{RATE, RECORD_TTL, Size, TIMEOUT};
use idempotency::config::{self, Config, ConfigError, ConfigErrorKind, InFlight, Rule, camel_case};
use idempotency_lint::allowed_warnings;
use idempotency_manifest::{self as manifest, File};
use serde_json::{Map, Value, json};

use crate::Setup;
use crate::error::Error;
use crate::redis::Redis;

/// The names that the parts of Envoy's configuration give to these clusters.
const EXECUTE_CLUSTER: &str = "idempotency-execute";
const LINK_CLUSTER: &str = "redis-link";
/// It leaves time for the TLS handshake with a remote Redis, which the filter's own default doesn't.
const REDIS_TIMEOUT: &str = "1s";
/// The settings of `store.redis` that name a server, which is the job of `--redis`.
const SERVER_SETTINGS: [&str; 5] = ["url", "urls", "sentinel", "password_env", "gateway"];

type Object = Map<String, Value>;

/// A configuration that the filter accepts, and the time limits that Envoy needs for it.
pub struct Plugin {
    pub json: String,
    pub config: Config,
    pub warnings: Vec<String>,
    /// The warnings that comments in the file allow.
    pub allowed: Vec<String>,
    /// How long the service may take to begin a response that passes the main listener.
    pub timeout: Duration,
    /// The longest `execute_timeout`.
    pub execute_timeout: Option<Duration>,
}

impl Plugin {
    pub fn load(file: &File, setup: &Setup<'_>) -> Result<Self, Error> {
        let source = file.plugin(None)?;
        let mistakes = |errors: Vec<ConfigError>| match (&setup.options.config_path, errors.first()) {
            // Without a file, a line and a setting would mean nothing to the user.
            (None, Some(error)) => Error::usage(format!("{}: {}", file.name, error.message)),
            _ => file.mistakes(&source, &errors).into(),
        };
        let written = manifest::plain_json(&source);
        // Only the text as it is written shows a syntax error, or a repeated field.
        let mut errors = config::load(&written).err().map_or_else(Vec::new, |errors| errors.0);
        let Ok(mut top) = serde_json::from_slice::<Object>(&written) else { return Err(mistakes(errors)) };
        errors.retain(|error| !is_provided(error));
        if !errors.is_empty() {
            return Err(mistakes(errors));
        }

        let given = setup.options.timeout;
        let wrong = |why: String| Error::usage(format!("{}: {why}", file.name));
        complete_store(&mut top, setup.redis.as_ref()).map_err(wrong)?;
        complete_execution(&mut top, given.unwrap_or(TIMEOUT), setup.options.upstream.is_tls)
            .map_err(wrong)?;
        let load = |top: Object| {
            let json = Value::Object(top).to_string();
            config::load(json.as_bytes()).map(|config| (json, config))
        };
        // A short `lock_ttl` or `wait_timeout` only allows the filter's own timeout for Redis.
        let (json, config) = load(with_redis_timeout(top.clone()))
            .or_else(|_| load(top))
            .map_err(|errors| mistakes(errors.0))?;
        if let Some(unset) =
            config.environment_variables().into_iter().find(|name| std::env::var_os(name).is_none())
        {
            return Err(wrong(format!(
                "the environment variable {unset} is not set: set it, and start the command"
            )));
        }

        let execute_timeout = config.longest_execute_timeout();
        let allowed = allowed_warnings(file, &source, json.as_bytes());
        let mut warnings = config.warnings.clone();
        warnings.retain(|warning| !allowed.contains(warning));
        if given.is_some()
            && config.active_rules().filter_map(Rule::execute_timeout).any(|own| Some(own) != given)
        {
            warnings.push(format!(
                "--timeout doesn't apply to rules that have an execute_timeout in {}",
                file.name
            ));
        }
        let timeout = given.unwrap_or_else(|| TIMEOUT.max(execute_timeout.unwrap_or_default()));
        Ok(Self { json, config, warnings, allowed, timeout, execute_timeout })
    }

    /// The time after which a request without any progress hangs: it may wait for another one, and then run itself.
    pub fn hang_timeout(&self) -> Duration {
        let waiting = self.config.active_rules().filter(|rule| rule.in_flight == InFlight::Wait);
        let wait = waiting.map(|rule| rule.wait_timeout).max().unwrap_or_default();
        wait + self.timeout.max(self.execute_timeout.unwrap_or_default()) + Duration::from_secs(10)
    }
}

/// Whether the mistake is the lack of something that the command adds.
fn is_provided(error: &ConfigError) -> bool {
    let is_missing = error.kind == ConfigErrorKind::Missing;
    let is_ours = ["store", "store.redis.cluster", "execute_cluster"].contains(&error.path.as_str());
    is_missing && (is_ours || error.path.ends_with(".execute_timeout"))
}

fn complete_store(top: &mut Object, redis: Option<&Redis>) -> Result<(), String> {
    let written = top.get("store").and_then(|store| store.get("redis")).and_then(Value::as_object);
    let mut settings = written.cloned().unwrap_or_default();
    if let Some(name) = SERVER_SETTINGS.iter().find(|name| get(&settings, name).is_some()) {
        return Err(format!(
            "store.redis.{name} is not for `run`: remove it, and name the server with --redis URL"
        ));
    }
    match redis {
        None if written.is_some() => return Err("the store is Redis: add --redis URL".to_owned()),
        None => {
            let size = Size::sustaining(RATE, RECORD_TTL);
            top.entry("store").or_insert_with(|| json!({ "shared_data": size }));
        }
        Some(redis) => {
            settings.insert("cluster".to_owned(), json!(LINK_CLUSTER));
            settings.entry("format").or_insert(json!("compact"));
            if redis.is_cluster {
                settings.entry("streams").or_insert(json!(16));
            }
            top.insert("store".to_owned(), json!({ "redis": settings }));
        }
    }
    Ok(())
}

fn with_redis_timeout(mut top: Object) -> Object {
    if let Some(Value::Object(redis)) = top.get_mut("store").and_then(|store| store.get_mut("redis")) {
        redis.entry("timeout").or_insert(json!(REDIS_TIMEOUT));
    }
    top
}

fn complete_execution(top: &mut Object, timeout: Duration, is_tls: bool) -> Result<(), String> {
    let defaults = top.get("defaults").and_then(Value::as_object).cloned().unwrap_or_default();
    let rules = top.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten();
    let mut needs_listener = false;
    for rule in rules.filter_map(Value::as_object_mut) {
        let setting = |name| get(rule, name).or_else(|| get(&defaults, name));
        match setting("execution").and_then(Value::as_str) {
            Some("detached") => needs_listener = true,
            Some("detached_direct") if is_tls => {
                return Err(
                    "\"detached_direct\" can't give an https:// service its Host header: use \"detached\""
                        .to_owned(),
                );
            }
            Some("detached_direct") => {}
            _ => continue,
        }
        if setting("execute_timeout").is_none() {
            rule.insert("execute_timeout".to_owned(), json!(format!("{}ms", timeout.as_millis())));
        }
    }
    if needs_listener {
        top.remove(&camel_case("execute_cluster"));
        top.insert("execute_cluster".to_owned(), json!(EXECUTE_CLUSTER));
    }
    Ok(())
}

/// A setting in either of its spellings.
fn get<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.get(name).or_else(|| object.get(&camel_case(name)))
}
