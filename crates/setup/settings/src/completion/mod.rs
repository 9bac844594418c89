//! Completes a configuration with what the command provides: the store, the way of detached
//! executions, and verified callers.

mod scopes;
mod store;
mod timeouts;

use envoy_templates::timeouts::Timeouts;
use envoy_yaml::{self as manifest, Plugin};
use idempotency::config::{self, Config, ConfigError, ConfigErrorKind, ConfigWarning, camel_case};
use serde_json::{Map, Value, json};

pub use self::scopes::metadata_key;
pub use self::store::{SERVICE_TOKEN, ServiceAccess, server_setting, unused_memory};
use self::store::{complete_store, raise_store_timeout};
use crate::invalid_option::invalid;
use crate::store::Store;

/// The name that the parts of Envoy's configuration give to this cluster.
const EXECUTE_CLUSTER: &str = "idempotency-execute";
/// Why the Envoy that `run` generates can't take a file with the field `envoy`.
const NOT_FOR_RUN: &str = "this file is for your own Envoy: run `idempotency protect`, and then restart `idempotency run`";

type Object = Map<String, Value>;

/// What the options add to a file.
#[derive(Clone, Copy)]
pub struct Provided<'a> {
    pub store: &'a Store,
    /// How the filter calls a `serve-store` that runs on its own.
    pub service: Option<ServiceAccess>,
    pub timeouts: Timeouts,
    pub is_upstream_tls: bool,
    pub verifies_tokens: bool,
    /// Whether the listener passes the service's `server` on, as that of `run` does.
    pub passes_server: bool,
}

/// A configuration that the filter accepts.
pub struct Completed {
    pub json: String,
    pub config: Config,
    /// The warnings that hold under `run`.
    pub warnings: Vec<ConfigWarning>,
}

impl Completed {
    /// Gives a configuration that was complete as written the timeout for a database, if it has
    /// none.
    pub(crate) fn raise_timeout_for_database(&mut self, store: &Store) {
        if let Store::Database(_) = store
            && let Ok(mut top) = serde_json::from_str::<Object>(&self.json)
        {
            let before = top.clone();
            raise_store_timeout(&mut top, &mut self.config, store);
            if top != before {
                self.json = Value::Object(top).to_string();
            }
        }
    }
}

impl Provided<'_> {
    /// Completes the configuration of a file, and loads it as the filter would.
    pub fn complete(self, source: &Plugin) -> Result<Completed, Vec<ConfigError>> {
        let mut top = parse_and_check(source)?;
        complete_store(&mut top, self.store, self.service).map_err(|error| vec![error])?;
        complete_execution(&mut top, self.timeouts, self.is_upstream_tls)
            .map_err(|error| vec![error])?;
        if self.verifies_tokens {
            require_callers(&mut top);
        }
        if self.passes_server {
            keep_server_header(&mut top);
        }

        let json = Value::Object(top.clone()).to_string();
        let (mut config, mut warnings) =
            config::load_with_warnings(json.as_bytes()).map_err(|errors| errors.0)?;
        raise_store_timeout(&mut top, &mut config, self.store);

        // The warning that Envoy's buffer limit may be too small doesn't apply: the command raises
        // that limit itself.
        warnings.retain(|warning| !warning.is_about_envoy_buffer());

        Ok(Completed {
            json: Value::Object(top).to_string(),
            config,
            warnings,
        })
    }

    /// Like [`Self::complete`], and also checks that the configuration can work under `run`. It
    /// looks at nothing but the text.
    pub fn check_for_run(self, source: &Plugin) -> Result<Completed, Vec<ConfigError>> {
        if source.envoy().is_some() {
            return Err(vec![invalid("envoy", NOT_FOR_RUN)]);
        }

        let Completed {
            json,
            config,
            mut warnings,
        } = self.complete(source)?;
        if !config.execute_else.is_empty() {
            let why = "`run` makes its one execution listener itself: remove this setting";
            return Err(vec![invalid("execute_else", why)]);
        }
        if self.verifies_tokens {
            metadata_key(&config).map_err(|why| vec![invalid("run.jwks", why)])?;
        }

        let unworkable = scopes::unworkable_rule_warnings(&config, self.verifies_tokens);
        // A file without `run` only gets warnings, because its other rules may be in use.
        if source.run().is_some() && !unworkable.is_empty() {
            return Err(unworkable
                .into_iter()
                .map(|warning| invalid(&warning.path, warning.message))
                .collect());
        }

        warnings.extend(unworkable);
        warnings.extend(unused_memory(source));
        warnings.extend(timeouts::ignored_option_warnings(self.timeouts, &config));

        Ok(Completed {
            json,
            config,
            warnings,
        })
    }
}

/// Returns the file's configuration as a JSON object, or its errors, apart from the lack of what
/// the command adds. It is checked before it is completed, because only the original text shows a
/// syntax error, a repeated field, or an error in what the command replaces.
fn parse_and_check(source: &Plugin) -> Result<Object, Vec<ConfigError>> {
    let written = manifest::plain_json(source);
    let mut errors = match config::load(&written) {
        Ok(_) => Vec::new(),
        Err(errors) => errors.0,
    };
    let Ok(top) = serde_json::from_slice(&written) else {
        return Err(errors);
    };

    errors.retain(|error| !is_fixed_by_completion(error));
    if errors.is_empty() {
        Ok(top)
    } else {
        Err(errors)
    }
}

/// Whether the error is the lack of something that the command adds.
fn is_fixed_by_completion(error: &ConfigError) -> bool {
    let is_missing = error.kind == ConfigErrorKind::Missing;
    let is_ours =
        ["store", "store.redis.cluster", "execute_cluster"].contains(&error.path.as_str());
    is_missing && (is_ours || error.path.ends_with(".execute_timeout"))
}

/// Gives detached rules their time limits, and names the cluster through which they execute.
fn complete_execution(top: &mut Object, limits: Timeouts, is_tls: bool) -> Result<(), ConfigError> {
    let defaults = defaults(top);
    let mut needs_listener = false;

    for (index, rule) in rules_mut(top).enumerate() {
        let setting = |name| get(rule, name).or_else(|| get(&defaults, name));
        match setting("execution").and_then(Value::as_str) {
            Some("detached") => needs_listener = true,
            Some("detached_direct") if is_tls => {
                let why = "\"detached_direct\" can't give an https:// service its Host header: use \"detached\"";
                return Err(invalid(&format!("rules[{index}].execution"), why));
            }
            Some("detached_direct") => {}
            _ => continue,
        }

        let missing = timeouts::missing(limits, setting);
        rule.extend(missing);
    }

    if needs_listener {
        set(top, "execute_cluster", json!(EXECUTE_CLUSTER));
    }
    Ok(())
}

/// Sets `require_caller` on each rule whose scope has a JWT claim, unless the rule itself sets it.
/// `jwt_authn` lets every request pass, so the filter has to refuse those without a token.
fn require_callers(top: &mut Object) {
    let default_scope = top
        .get("defaults")
        .and_then(|defaults| defaults.get("scope"))
        .cloned();

    for rule in rules_mut(top) {
        let scope = rule.get("scope").or(default_scope.as_ref());
        if scope.is_some_and(has_jwt_claim) && get(rule, "require_caller").is_none() {
            set(rule, "require_caller", json!(true));
        }
    }
}

fn has_jwt_claim(scope: &Value) -> bool {
    let Some(parts) = scope.as_array() else {
        return false;
    };
    parts
        .iter()
        .filter_map(Value::as_object)
        .any(|part| get(part, "jwt_claim").is_some())
}

/// Adds `server` to the kept response headers of each rule that neither keeps nor drops it.
/// Otherwise a replay would name Envoy, unlike the response that it repeats.
fn keep_server_header(top: &mut Object) {
    const KEPT: &str = "keep_response_headers";
    let defaults = defaults(top);

    for rule in rules_mut(top) {
        let mut kept = list(rule, &defaults, KEPT);
        let dropped = list(rule, &defaults, "drop_response_headers");

        let mut names = kept.iter().chain(&dropped).filter_map(Value::as_str);
        if !names.any(|name| name.eq_ignore_ascii_case("server")) {
            kept.push(json!("server"));
            set(rule, KEPT, Value::Array(kept));
        }
    }
}

/// A copy of `defaults`, which can be read while the rules change.
fn defaults(top: &Object) -> Object {
    top.get("defaults")
        .and_then(Value::as_object)
        .cloned()
        .unwrap_or_default()
}

fn rules_mut(top: &mut Object) -> impl Iterator<Item = &mut Object> {
    let rules = top.get_mut("rules").and_then(Value::as_array_mut);
    rules.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// A copy of a rule's list, or else of that of its defaults.
fn list(rule: &Object, defaults: &Object, name: &str) -> Vec<Value> {
    let setting = get(rule, name).or_else(|| get(defaults, name));
    setting
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default()
}

/// Replaces a setting in either of its spellings.
fn set(object: &mut Object, name: &str, value: Value) {
    object.remove(&camel_case(name));
    object.insert(name.to_owned(), value);
}

/// A setting in either of its spellings.
fn get<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.get(name).or_else(|| object.get(&camel_case(name)))
}
