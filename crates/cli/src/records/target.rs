//! Selects a record, either by rule, scope and key, or by its name.
//!
//! The filter's own code reads the key header, takes the scope and derives the name.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use envoy_yaml::File;
use idempotency::config::{EncryptionConfig, Mode, RedisConfig, Rule, Scope};
use idempotency::request::key::{StoreKey, parse_key};
use idempotency::request::scope::label;
use idempotency_records::locate::{CallerValues, ValueKind, caller_parts, part_name};
use idempotency_records::row::{self, GivenName, LOGGED_ID_LEN};
use idempotency_records::scan::{Selection, pasted, shortened};

use super::batch::{self, Batch};
use super::find::HINT;
use super::name::RecordName;
use super::scan;
use super::source::{ConfigChoice, Rules, Source};
use crate::exit::Failure;
use crate::output::Output;

/// Options that select a record.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Which record")]
#[group(skip)]
pub struct Args {
    /// The record ID (64 digits), or the short ID from the access log.
    ///
    /// The filter's error response has the record ID in its field `record`. You can also pass that
    /// response's `instance` (urn:envoy-idempotency:records/…), or anything else that --redis-key
    /// accepts.
    #[arg(value_name = "RECORD", conflicts_with_all = ["redis_key", "key", "scope", "scope_file"])]
    record: Option<String>,
    /// A file with the filter's settings, or an Envoy or mesh file that contains them [default:
    /// idempotency.yaml, if the command needs a configuration].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The name of the filter to use, if the file contains several filters.
    #[arg(long, value_name = "NAME")]
    filter: Option<String>,
    /// The rule that covers the request. You need this option only if you pass --key and the rules
    /// differ in their scope, key, namespace or mode, or if the record doesn't specify its rule.
    #[arg(long, value_name = "NAME")]
    rule: Option<String>,
    /// One part of the rule's scope, which identifies the caller. Repeat the option for each part
    /// that is not a constant. NAME is the name of the header, cookie, claim, certificate field or
    /// property. Join the segments of a property with dots. If the value is not a string, write
    /// NAME:number, NAME:integer or NAME:boolean.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "redis_key")]
    scope: Vec<String>,
    /// Like --scope, but reads the value from a file. Use it for credentials.
    #[arg(long, value_name = "NAME=FILE", conflicts_with = "redis_key")]
    scope_file: Vec<String>,
    /// The idempotency key, exactly as the client sent it in the header.
    #[arg(long, value_name = "KEY", required_unless_present_any = ["redis_key", "record"])]
    key: Option<String>,
    /// The record ID as `list` shows it, or the short ID from the access log. This works with any
    /// store. Pass - to read several records from standard input, either one per line or as the
    /// output of `list --json`.
    #[arg(long, value_name = "ID", conflicts_with = "key")]
    redis_key: Option<String>,
}

/// The settings that apply to the record.
pub struct Settings {
    pub redis: RedisConfig,
    pub protect: Option<EncryptionConfig>,
    pub rules: Vec<Rc<Rule>>,
    /// `None` if there are several rules and none was named.
    pub rule: Option<Rc<Rule>>,
}

impl Settings {
    pub fn rule_named(&self, name: &str) -> Option<&Rc<Rule>> {
        self.rules.iter().find(|rule| rule.name == name)
    }
}

impl Args {
    /// The record's name from `RECORD` or `--redis-key`. A refusal's `instance` is reduced to its
    /// digits.
    fn given_name(&self) -> Option<&str> {
        self.record
            .as_deref()
            .or(self.redis_key.as_deref())
            .map(pasted)
    }

    /// Says which configuration to load, and whether these options need one. `is_needed` says that
    /// another option does.
    pub fn config_choice(&self, is_needed: bool) -> ConfigChoice<'_> {
        let names_caller = !self.scope.is_empty() || !self.scope_file.is_empty();
        let is_needed = is_needed || names_caller || self.rule.is_some() || self.key.is_some();
        ConfigChoice {
            path: self.config.as_deref(),
            filter: self.filter.as_deref(),
            is_needed,
        }
    }

    pub fn rule(&self) -> Option<&str> {
        self.rule.as_deref()
    }

    pub fn reads_stdin(&self) -> bool {
        self.given_name() == Some("-")
    }

    /// Returns the selected records: one, or those on standard input. With `skips_review`,
    /// nobody reviews them before the change, so a short number is refused as a name.
    pub fn batch(
        &self,
        source: &Source,
        skips_review: bool,
        output: &Output,
    ) -> Result<Batch, Failure> {
        if skips_review && let Some(number) = self.short_number() {
            return Err(Failure::usage(format!(
                "{number} may be an order's number, and would select whichever record's hash begins so: with --yes, give at least \
                 {LOGGED_ID_LEN} digits of the record. {HINT}"
            )));
        }

        if !self.reads_stdin() {
            return Ok(Batch {
                names: vec![self.record_name(source)?],
                from_stdin: false,
                skipped: 0,
            });
        }

        // Names are ASCII, so the encoding of a row's other columns doesn't matter.
        let input = File::read("-".as_ref())?;
        batch::read(&input.lossy_text(), source, output)
    }

    /// The record's name, if it is a number with fewer digits than a short ID.
    fn short_number(&self) -> Option<&String> {
        self.record.iter().chain(&self.redis_key).find(|name| {
            (1..LOGGED_ID_LEN).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_digit())
        })
    }

    /// Returns the name of the selected record. This queries the store only to complete a name.
    pub fn record_name(&self, source: &Source) -> Result<RecordName, Failure> {
        let settings = self.settings(source)?;

        match self.given_name() {
            Some(text) => read_name(text, source),
            None => self.derive_name(settings),
        }
    }

    /// Derives the name from the rule, `--scope` and `--key`.
    fn derive_name(&self, settings: Option<Settings>) -> Result<RecordName, Failure> {
        let (Some(settings), Some(key)) = (settings, &self.key) else {
            return Err(Failure::usage("--config and --key, or --redis-key"));
        };
        let Some(rule) = settings
            .rule
            .as_ref()
            .or_else(|| any_of_alike(&settings.rules))
        else {
            return Err(Failure::usage("--rule: there are several"));
        };

        let key = parse_key([key.as_bytes()], &rule.key)
            .map_err(|error| Failure::usage(format!("--key: {error}")))?
            .ok_or_else(|| Failure::usage("--key: the key is empty"))?;
        let scope = self.caller_values(rule)?.scope(rule).map_err(|error| {
            Failure::usage(format!(
                "--scope: {error}; needed: {}. {HINT}",
                describe_needed_scope(rule).join(", ")
            ))
        })?;

        let store_key = StoreKey::under(rule, &scope, &key).hex();
        Ok(RecordName::new(&settings.redis.key_prefix, &store_key))
    }

    /// Returns the configuration's settings with the chosen rule, or `None` without a
    /// configuration. Fails if `--rule` is unknown, or if `--key` needs it.
    pub fn settings(&self, source: &Source) -> Result<Option<Settings>, Failure> {
        let Some(Rules {
            path: file,
            config,
            redis,
            ..
        }) = &source.rules
        else {
            return Ok(None);
        };

        let rule = self.choose_rule(&config.rules, file)?;
        Ok(Some(Settings {
            redis: redis.clone(),
            protect: config.protect.clone(),
            rules: config.rules.clone(),
            rule,
        }))
    }

    /// Returns the rule that `--rule` names, or else the only one of `file`.
    fn choose_rule(&self, rules: &[Rc<Rule>], file: &Path) -> Result<Option<Rc<Rule>>, Failure> {
        if let Some(name) = &self.rule {
            let Some(rule) = rules.iter().find(|rule| rule.name == *name) else {
                return Err(Failure::usage(format!(
                    "--rule: {} has no rule of this name; its rules are {}",
                    file.display(),
                    rule_names(rules)
                )));
            };
            return Ok(Some(Rc::clone(rule)));
        }

        if let [only] = rules {
            return Ok(Some(Rc::clone(only)));
        }
        if self.key.is_some() && any_of_alike(rules).is_none() {
            return Err(Failure::usage(format!(
                "--rule is needed: one of {}. {HINT}",
                rule_names(rules)
            )));
        }
        Ok(None)
    }

    /// Matches each `--scope` and `--scope-file` to a part of the rule's scope, and collects the
    /// values.
    fn caller_values(&self, rule: &Rule) -> Result<CallerValues, Failure> {
        let mut missing_parts = caller_parts(rule);
        let mut caller = CallerValues::default();
        let values = self.scope.iter().map(|argument| ("--scope", argument));
        let files = self
            .scope_file
            .iter()
            .map(|argument| ("--scope-file", argument));

        for (option, argument) in values.chain(files) {
            let found = missing_parts.iter().enumerate().find_map(|(index, part)| {
                let (kind, value) = parse_scope_argument(&part_name(part), argument)?;
                Some((index, kind, value))
            });
            let Some((index, kind, value)) = found else {
                return Err(Failure::usage(format!(
                    "{option}: expected NAME=VALUE, each once, of {}",
                    describe_needed_scope(rule).join(", ")
                )));
            };

            let value = if option == "--scope-file" {
                read_scope_file(value)?
            } else {
                value.as_bytes().to_vec()
            };
            caller.put(missing_parts.remove(index), kind, value)?;
        }
        Ok(caller)
    }
}

/// Returns one of the rules that are not off, if they all give a caller's key the same record.
fn any_of_alike(rules: &[Rc<Rule>]) -> Option<&Rc<Rule>> {
    let mut active = rules.iter().filter(|rule| rule.mode != Mode::Off);
    let first = active.next()?;

    let is_alike = |rule: &Rc<Rule>| {
        rule.mode == first.mode
            && rule.namespace == first.namespace
            && rule.scope == first.scope
            && rule.key == first.key
    };
    active.all(is_alike).then_some(first)
}

fn rule_names(rules: &[Rc<Rule>]) -> String {
    let names: Vec<_> = rules.iter().map(|rule| rule.name.as_str()).collect();
    names.join(", ")
}

/// Reads the value of `--scope-file`, without the line breaks at its end.
fn read_scope_file(path: &str) -> Result<Vec<u8>, Failure> {
    let text = File::read(path.as_ref())
        .and_then(|file| Ok(file.text()?.into_owned()))
        .map_err(|failure| Failure::usage(format!("--scope-file: {failure}")))?;

    Ok(text.trim_end_matches(['\r', '\n']).into())
}

/// Reads a name as a user has typed or pasted it: alone, or inside a line of a log or a table.
fn read_name(text: &str, source: &Source) -> Result<RecordName, Failure> {
    let names = row::names(text, source.key_prefix());
    let record_id = match names.as_deref() {
        Ok([GivenName::Whole(name)]) => return Ok(RecordName(name.clone())),
        Ok([GivenName::RecordId(record_id) | GivenName::ShortId(record_id)]) => record_id,
        Ok([_, _, ..]) => {
            return Err(Failure::usage(
                "this names several records: give one, or pass - and name them on standard input",
            ));
        }
        // An ID that is too short to be recognised in a line counts if it stands alone.
        Ok([]) | Err(_) => text,
    };

    match complete_record_id(record_id, source)? {
        Some(whole) => Ok(whole),
        None => take_as_whole_name(text, source),
    }
}

/// Makes a name of a record's ID, or of its beginning. `None` for any other text.
fn complete_record_id(record_id: &str, source: &Source) -> Result<Option<RecordName>, Failure> {
    match complete_short_id(record_id, source)? {
        Some(whole) => Ok(Some(whole)),
        None => source.lookup().name_for_bare_id(record_id),
    }
}

/// Without a configuration, the text may be a name under any `key_prefix`.
fn take_as_whole_name(text: &str, source: &Source) -> Result<RecordName, Failure> {
    let prefix = source.key_prefix();
    if source.rules.is_some() && !text.starts_with(prefix) {
        return Err(Failure::usage(format!(
            "the record's name does not begin with the configuration's key_prefix {prefix:?}. {HINT}"
        )));
    }

    Ok(RecordName(text.to_owned()))
}

/// Finds the record whose name begins with these digits; `None` if they are not shortened.
fn complete_short_id(record_id: &str, source: &Source) -> Result<Option<RecordName>, Failure> {
    let Some(beginning) = shortened(record_id, source.key_prefix()) else {
        return Ok(None);
    };

    let mut found = Vec::new();
    let prefix = source.key_prefix();
    let selection = Selection {
        beginnings: &[beginning.strip_prefix(prefix).unwrap_or_default()],
        ..Selection::all(prefix)
    };
    scan::scan(source.open()?, selection, |record| found.push(record.name))?;

    match found.as_slice() {
        [name] => Ok(Some(RecordName(name.clone()))),
        [] => {
            let hint = if source.rules.is_none() {
                "; for another key_prefix, add --config"
            } else {
                ""
            };
            Err(Failure::findings(format!(
                "no record's key begins with {beginning}: it expired, was released, or is in another {}{hint}. {HINT}",
                source.store.kind().noun()
            )))
        }
        all => Err(Failure::usage(format!(
            "several records have this short ID:\n{}",
            all.join("\n")
        ))),
    }
}

/// The parts of a rule's scope that the user must give.
fn describe_needed_scope(rule: &Rule) -> Vec<String> {
    if rule.scope == Scope::Shared {
        return vec!["nothing: the scope is shared".to_owned()];
    }

    let needed: Vec<String> = caller_parts(rule)
        .into_iter()
        .map(|part| format!("{}=VALUE ({})", part_name(part), label(part)))
        .collect();
    if needed.is_empty() {
        vec!["nothing: the scope is constant".to_owned()]
    } else {
        needed
    }
}

/// Parses `NAME=VALUE` or `NAME:TYPE=VALUE`. Returns `None` unless the argument has this name.
fn parse_scope_argument<'a>(name: &str, argument: &'a str) -> Option<(ValueKind, &'a str)> {
    let (given_name, rest) = argument.split_at_checked(name.len())?;
    if !given_name.eq_ignore_ascii_case(name) {
        return None;
    }

    let separators = [
        ("=", ValueKind::Text),
        (":number=", ValueKind::Number),
        (":integer=", ValueKind::Integer),
        (":boolean=", ValueKind::Boolean),
    ];
    separators
        .into_iter()
        .find_map(|(separator, kind)| Some((kind, rest.strip_prefix(separator)?)))
}
