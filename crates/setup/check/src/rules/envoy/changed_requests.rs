//! Finds what changes a request before the filter sees it, so that a rule may cover less than it
//! seems to.

use std::collections::BTreeSet;

use envoy_model::envoy::{ConnectionManager, FilterPosition, RouteTable};
use envoy_model::meaning::{Area, Change, Effects};
use envoy_yaml::{Filter, Manifest, Span};
use idempotency::config::{AuthorityPart, BodyPart, Config, KeyPart, PathMatcher, Rule};

use crate::codes::Code;
use crate::report::Report;

const ACCEPT: &str = "Then accept this with the comment `# validate --allow request-changed`";

/// What a change can do to a retry. The worst comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    Uncovered,
    OtherKey,
    OtherFingerprint,
}

/// Something that the rules read, and that a filter in front changes.
struct ChangedInput {
    name: String,
    change: Change,
    harm: Harm,
}

/// Warns once of each filter in front that may change what the rules match, or take as the key, or
/// fingerprint. A scope's header is meant to be set there.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let Some(position) = FilterPosition::for_filter(manifest, filter, config) else {
        return;
    };

    let manager = position.manager;
    let mut in_front = position.in_front();
    // The transcoder has findings of its own.
    in_front.retain(|entry| !entry.is_transcoder());

    for effects in Effects::for_filters(manifest, manager, &in_front) {
        check_filter(manager, &effects, config, report);
    }
    check_early_changes(manifest, manager, config, report);
}

fn check_filter(
    manager: ConnectionManager<'_>,
    effects: &Effects<'_>,
    config: &Config,
    report: &mut Report,
) {
    let mut inputs = changed_inputs(effects, config);
    // A sure 422 must not hide a possible second run.
    if inputs.iter().any(|input| input.harm.runs_again()) {
        inputs.retain(|input| input.harm.runs_again());
    }

    let Some(change) = inputs.iter().map(|input| input.change).max() else {
        return;
    };
    inputs.retain(|input| input.change == change);

    // The message names the worst, and not all that unseen code could do.
    let Some(harm) = inputs.iter().map(|input| input.harm).min() else {
        return;
    };
    inputs.retain(|input| input.harm == harm);

    let names: Vec<&str> = inputs.iter().map(|input| input.name.as_str()).collect();
    let action = if change == Change::Written {
        format!("changes {}", names.join(" and "))
    } else {
        format!(
            "may change {} (the files don't show whether it does)",
            names.join(" or ")
        )
    };
    let message = format!(
        "{} {action} before the idempotency filter sees the request. {}",
        effects.name(),
        harm.consequence()
    );

    let advice = if is_authorization(effects) && change == Change::Unseen {
        format!(
            "if your authorization server changes none of that, add disallow_system: true and \
             allow_envoy: true to its decoder_header_mutation_rules. Otherwise {}",
            harm.advice()
        )
    } else {
        harm.advice()
    };
    let at = (manager.path(), effects.filter.span());
    let is_certain = change == Change::Written;
    let subject = format!("{} {is_certain} {}", effects.name(), names.join(" "));
    report.warn_or_stop(
        harm.runs_again(),
        (Code::RequestChanged, subject),
        at,
        message,
        advice,
    );
}

fn changed_inputs(effects: &Effects<'_>, config: &Config) -> Vec<ChangedInput> {
    let mut inputs = Vec::new();

    for (area, name) in [
        (Area::Method, "the method"),
        (Area::Host, "the host"),
        (Area::Path, "the path"),
        (Area::Query, "the query"),
        (Area::Body, "the body"),
    ] {
        let harms = config.active_rules().filter_map(|rule| harm_of(area, rule));
        inputs.extend(harms.min().map(|harm| ChangedInput {
            name: name.to_owned(),
            change: effects.on_area(area),
            harm,
        }));
    }

    for header in &config.key_headers {
        inputs.push(ChangedInput {
            name: format!("the key's header {header}"),
            change: effects.on_header(header),
            harm: Harm::OtherKey,
        });
    }

    if is_authorization(effects) {
        // Setting headers is its job, and most files have such a filter. So what its server might
        // do counts only where a rule depends on a certain path or host.
        let is_narrow = config.active_rules().any(|rule| {
            !matches!(rule.matcher.path, PathMatcher::Any) || !rule.matcher.hosts.is_empty()
        });
        inputs.retain(|input| {
            input.change == Change::Written || (is_narrow && input.harm == Harm::Uncovered)
        });
    } else {
        inputs.extend(fingerprinted_headers(config).map(|header| ChangedInput {
            name: format!("the header {header}"),
            change: effects.on_header(header),
            harm: Harm::OtherFingerprint,
        }));
    }

    inputs.retain(|input| input.change != Change::No);
    inputs
}

/// What a change of this area does under the rule; `None` if the rule doesn't read it.
fn harm_of(area: Area, rule: &Rule) -> Option<Harm> {
    let mut key_parts = rule.key_from.iter().flat_map(|source| &source.0);

    match area {
        Area::Method => Some(Harm::Uncovered),
        Area::Host if !rule.matcher.hosts.is_empty() => Some(Harm::Uncovered),
        Area::Path if !matches!(rule.matcher.path, PathMatcher::Any) => Some(Harm::Uncovered),
        Area::Path | Area::Query if key_parts.clone().any(is_in_query) => Some(Harm::OtherKey),
        Area::Body if key_parts.any(is_in_body) => Some(Harm::OtherKey),
        Area::Host if rule.fingerprint.authority == AuthorityPart::Ignored => None,
        Area::Body if rule.fingerprint.body == BodyPart::Ignored => None,
        Area::Headers => None,
        Area::Host | Area::Path | Area::Query | Area::Body => Some(Harm::OtherFingerprint),
    }
}

const fn is_in_query(part: &KeyPart) -> bool {
    matches!(part, KeyPart::Query(_))
}

const fn is_in_body(part: &KeyPart) -> bool {
    matches!(part, KeyPart::Body(_) | KeyPart::Protobuf(_))
}

fn fingerprinted_headers(config: &Config) -> impl Iterator<Item = &String> {
    let headers: BTreeSet<&String> = config
        .active_rules()
        .flat_map(|rule| &rule.fingerprint.headers)
        .collect();

    headers.into_iter()
}

fn is_authorization(effects: &Effects<'_>) -> bool {
    matches!(
        effects.filter.without_matcher().package(),
        Some("ext_authz" | "jwt_authn")
    )
}

/// Warns if the manager changes the key's header before any filter runs.
fn check_early_changes(
    manifest: &Manifest,
    manager: ConnectionManager<'_>,
    config: &Config,
    report: &mut Report,
) {
    let tables = manager.possible_tables(manifest);

    for header in &config.key_headers {
        if let Some(span) = manager.early_mutation_span(header) {
            warn_of_early_change(
                "an early header mutation changes",
                header,
                (manager.path(), span),
                report,
            );
        }

        for table in &tables {
            let routes = RouteTable::from(&table.node);
            if routes.is_internal_only(header)
                && let Some(span) = routes.internal_only_headers_span()
            {
                warn_of_early_change(
                    "internal_only_headers removes",
                    header,
                    (&table.path, span),
                    report,
                );
            }
        }
    }
}

fn warn_of_early_change(action: &str, header: &str, at: (&str, Span), report: &mut Report) {
    let message = format!(
        "{action} the key's header {header} before the idempotency filter sees the request. {}",
        Harm::OtherKey.consequence()
    );

    let advice = Harm::OtherKey.advice();
    report.warn_or_stop(
        true,
        (Code::RequestChanged, header.to_owned()),
        at,
        message,
        advice,
    );
}

impl Harm {
    const fn runs_again(self) -> bool {
        matches!(self, Self::Uncovered | Self::OtherKey)
    }

    const fn consequence(self) -> &'static str {
        match self {
            Self::Uncovered => {
                "A rule that matches what clients send may not match the changed request, and \
                 every retry then runs again"
            }
            Self::OtherKey => {
                "If a retry gets a different key, or passes without a key, it runs again"
            }
            Self::OtherFingerprint => {
                "If a retry is changed differently than its first request, it gets 422"
            }
        }
    }

    fn advice(self) -> String {
        let step = match self {
            Self::Uncovered => "let the rules match the request as that filter passes it on",
            Self::OtherKey => "make sure that each retry gets the same key as its first request",
            Self::OtherFingerprint => {
                "make sure that each retry is changed in the same way as its first request"
            }
        };

        format!("{step}. {ACCEPT}, and test the result with `idempotency verify`")
    }
}
