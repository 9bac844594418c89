//! `idempotency init --recipe`: the configuration of the chosen recipes, with the other options
//! applied to their rules.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use envoy_templates::defaults::{FAILED_TTL, RATE, RECORD_TTL, Size};
use envoy_templates::recipe;
use envoy_templates::recipe_rule::RecipeRule;
use envoy_templates::starter::{Caller, Memory, Preamble, Recipes};
use envoy_templates::timeouts::{Timeouts, WAIT_FOR_SERVICE_COMMENT};
use idempotency::config::{LabelWord, shown};
use idempotency_settings::parse_duration;

use crate::exit::Failure;
use crate::rule_args::{OnAbandoned, RuleArgs};

/// The part of a recipe's scope that `--scope` replaces.
const CALLER: &str = "{ header: x-account-id }";

pub const NEEDS_STORE: &str = "The embedded store loses its records when Envoy restarts, but a webhook sender can repeat an \
                               event for days.\n\
                               So for webhooks, use `idempotency run --store records.db`.";

/// The chosen recipes.
pub struct Rules(Vec<Rule>);

struct Rule(RecipeRule);

pub fn parser() -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(recipe::all().map(|recipe| recipe.name))
}

impl Rules {
    pub fn named(names: &[String]) -> Result<Self, Failure> {
        let chosen = recipe::all().filter(|recipe| names.iter().any(|name| name == recipe.name));
        let rules: Option<_> = chosen
            .map(|recipe| RecipeRule::parse(recipe).map(Rule))
            .collect();
        rules
            .map(Self)
            .ok_or_else(|| Failure::usage("--recipe: this build has a recipe that is not one rule"))
    }

    pub fn has_webhooks(&self) -> bool {
        self.0.iter().any(Rule::is_webhook)
    }

    pub fn has_only_webhooks(&self) -> bool {
        self.has_webhooks() && self.0.iter().all(Rule::is_webhook)
    }

    /// Whether a recipe needs to be told who the caller is.
    pub fn needs_caller(&self) -> bool {
        let has_caller = |rule: &Rule| {
            rule.0
                .get("scope")
                .is_some_and(|scope| scope.contains(CALLER))
        };
        self.0.iter().any(has_caller)
    }

    pub fn has_detached(&self) -> bool {
        self.0.iter().any(Rule::is_detached)
    }

    /// Applies the options to the recipes' rules, and fails for one that contradicts a recipe.
    /// `has_run` says that the file gets the field `run` or `envoy`.
    pub fn apply(&mut self, args: &RuleArgs, has_run: bool) -> Result<(), Failure> {
        if let Some(scope) = &args.scope {
            self.set_scope(scope)?;
        }

        if args
            .labels
            .iter()
            .any(|word| [LabelWord::Key, LabelWord::Caller].contains(word))
        {
            return Err(Failure::usage(
                "--labels: a recipe can't have the labels key and caller, because their values can hold a token, and labels \
                 are readable in the store. Choose among method, path and error",
            ));
        }

        self.set_path(&args.path)?;
        for rule in &mut self.0 {
            if args.optional_key {
                rule.0.set("missing_key", "pass");
            }
            if let Some(max_body) = &args.max_body {
                rule.0.set("max_request_body_bytes", max_body);
            }
        }
        self.set_execution(args, has_run)
    }

    fn set_path(&mut self, paths: &[String]) -> Result<(), Failure> {
        match (paths, self.0.as_mut_slice()) {
            ([], _) => Ok(()),
            ([path], [rule]) => {
                rule.0.set_path(path);
                Ok(())
            }
            _ => Err(Failure::usage(
                "--path: a recipe has one path, so you can combine only one --path with one --recipe. For several recipes, \
                 leave out --path, and change the paths in the file",
            )),
        }
    }

    /// Replaces the placeholder caller in each recipe's scope. Fails if no recipe has one.
    fn set_scope(&mut self, scope: &Caller) -> Result<(), Failure> {
        let part = scope.to_string();
        let mut has_caller = false;
        for rule in &mut self.0 {
            has_caller |= rule.0.replace_in("scope", CALLER, &part);
        }

        if !has_caller {
            return Err(Failure::usage(
                "--scope: a recipe for webhooks has its own scope, which fits the sender. Leave out --scope",
            ));
        }
        Ok(())
    }

    /// Sets `record_ttl` in each rule, and raises `failed_ttl` with it. Fails if it is shorter than
    /// a recipe needs.
    pub fn set_record_ttl(&mut self, record_ttl: Duration) -> Result<(), Failure> {
        for rule in &mut self.0 {
            if record_ttl < rule.record_ttl() {
                let why = format!(
                    "keeps records for at least {}, because a late retry would otherwise run again",
                    shown(rule.record_ttl())
                );
                return Err(rule.contradiction("--record-ttl", &why));
            }

            rule.0.set("record_ttl", &shown(record_ttl));
            // A webhook's failure leaves no record.
            if record_ttl > FAILED_TTL && !rule.is_webhook() {
                rule.0
                    .insert_below("record_ttl", "failed_ttl", &shown(record_ttl), None);
            }
        }
        Ok(())
    }

    /// Applies `--inline`, the timeouts and `--on-abandoned` to the rules. Fails for an option that
    /// a recipe contradicts or has no use for.
    fn set_execution(&mut self, args: &RuleArgs, has_run: bool) -> Result<(), Failure> {
        if args.grpc {
            return Err(Failure::usage(
                "--grpc: a recipe is a complete rule, so it can't be combined with --grpc. Leave out --grpc",
            ));
        }
        if args.inline {
            for rule in &mut self.0 {
                if rule.is_webhook() {
                    rule.make_inline();
                }
            }
        }

        self.check_timeouts_apply(args, has_run)?;

        for rule in &mut self.0 {
            if args.inline && rule.is_detached() {
                return Err(rule.contradiction(
                    "--inline",
                    "is detached, which lets a request finish after its client has timed out, so that the retry gets \
                     the response",
                ));
            }
            if rule.is_detached() {
                rule.set_timeouts(args.timeouts(), has_run);
            }
            match args.on_abandoned {
                Some(OnAbandoned::Retain) if rule.is_webhook() => {
                    return Err(rule.contradiction(
                        "--on-abandoned",
                        "must run an unfinished event again after a crash, because the event would otherwise be lost",
                    ));
                }
                Some(asked) => rule.0.set("on_abandoned", asked.setting()),
                None => {}
            }
        }
        Ok(())
    }

    /// Fails if a time limit is given that has no effect, because all rules are inline.
    fn check_timeouts_apply(&self, args: &RuleArgs, has_run: bool) -> Result<(), Failure> {
        if self.has_detached() {
            return Ok(());
        }

        if args.handling.execute_timeout.is_some() {
            return Err(Failure::usage(
                "--execute-timeout: this option applies only to detached rules. The rules of these recipes are inline, so a \
                 request ends when its client disconnects. Leave out --execute-timeout",
            ));
        }
        if args.handling.timeout.is_some() && !has_run {
            return Err(Failure::usage(
                "--timeout: the rules of these recipes are inline, so the file has no setting for a time limit. Pass --timeout \
                 to `idempotency run` instead",
            ));
        }
        Ok(())
    }

    /// Sizes the embedded store for `rate` new keys per second. Without a rate, the size is at most
    /// that for one day's records, so a longer `record_ttl` lowers the sustained rate.
    pub fn embedded_store(&self, rate: Option<u32>) -> Memory {
        let size = match rate {
            Some(rate) => Size::sustaining(rate, self.record_ttl()),
            None => Size::sustaining(RATE, self.record_ttl().min(RECORD_TTL)),
        };

        let per_day = size.keys_per_day(self.record_ttl());
        let restart = if self.has_webhooks() {
            NEEDS_STORE
        } else {
            "The records are lost when Envoy restarts. To keep them, use `idempotency run --store records.db`."
        };
        let capacity = format!(
            "The embedded store is in Envoy's memory. It has room for {per_day} new keys a day, and uses up to max_bytes."
        );

        Memory {
            size,
            notes: [capacity, restart.to_owned()],
        }
    }

    pub fn remove_wait_for_service(&mut self) {
        for rule in &mut self.0 {
            rule.0.remove("wait_for_service");
        }
    }

    pub fn render_yaml(&self, args: &RuleArgs, preamble: Preamble) -> String {
        let rules = self.0.iter().map(|rule| rule.0.to_string()).collect();
        let has_apis = !self.has_only_webhooks();
        let labels = args.labels_or(preamble.labels(&[LabelWord::Method, LabelWord::Path]));
        Recipes {
            head: preamble,
            rules,
            has_apis,
            labels,
            has_detached: self.has_detached(),
        }
        .to_string()
    }

    /// The longest of the rules.
    pub fn record_ttl(&self) -> Duration {
        self.0
            .iter()
            .map(Rule::record_ttl)
            .max()
            .unwrap_or(RECORD_TTL)
    }
}

impl Rule {
    /// Writes the timeouts and `wait_for_service` into a detached rule. Without `--timeout`, a
    /// client waits for the recipe's own time. With `allows_late_answers`, the execution may go on
    /// after the client's time is up.
    fn set_timeouts(&mut self, given: Timeouts, allows_late_answers: bool) {
        if given == Timeouts::default() && !allows_late_answers {
            return;
        }

        let recipe_timeout = self
            .0
            .get("execute_timeout")
            .and_then(|text| parse_duration(text).ok());
        let timeouts = given.or(Timeouts {
            client: recipe_timeout,
            execution: None,
        });
        let timeouts = if allows_late_answers {
            timeouts.with_late_answers()
        } else {
            timeouts
        };

        let execute_timeout = timeouts.execute_timeout();
        self.0.set("execute_timeout", &shown(execute_timeout));
        self.0.insert_below(
            "execute_timeout",
            "wait_for_service",
            &shown(timeouts.wait_for_service()),
            Some(WAIT_FOR_SERVICE_COMMENT),
        );
        if let Some(limit) = timeouts.respond_timeout(execute_timeout) {
            let comment = "After this time, the client gets 504. The request keeps running.";
            self.0.insert_below(
                "execute_timeout",
                "respond_timeout",
                &shown(limit),
                Some(comment),
            );
        }
    }

    fn make_inline(&mut self) {
        if self.is_detached() {
            self.0.remove("execution");
            self.0.remove("execute_timeout");
            self.0.insert_below("statuses", "execution", "inline", None);
        }
    }

    fn record_ttl(&self) -> Duration {
        self.0
            .get("record_ttl")
            .and_then(|text| parse_duration(text).ok())
            .unwrap_or(RECORD_TTL)
    }

    fn is_webhook(&self) -> bool {
        recipe::WEBHOOKS.contains(self.0.recipe)
    }

    fn is_detached(&self) -> bool {
        self.0.get("execution") == Some("detached")
    }

    fn contradiction(&self, option: &str, why: &str) -> Failure {
        Failure::usage(format!(
            "{option}: the recipe {} {why}. Leave out {option}",
            self.0.recipe.name
        ))
    }
}
