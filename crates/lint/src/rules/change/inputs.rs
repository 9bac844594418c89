//! Compares what a listener does to a request before the filter reads its caller, its key and its
//! fingerprint. The same retry can then look like another request.

use std::collections::BTreeSet;

use envoy_config::scope_parts;
use idempotency::config::{AuthorityPart, Config, ScopePart};
use idempotency_manifest::Node;
use idempotency_model::envoy::{RouteTable, find_all};
use idempotency_model::meaning::{Area, Change, Effects};

use super::rule::key_headers;
use super::site::Site;
use crate::codes::Code;
use crate::report::Report;

const PATH_SETTINGS: [&str; 4] = [
    "normalize_path",
    "merge_slashes",
    "path_with_escaped_slashes_action",
    "path_normalization_options",
];
const PORT_SETTINGS: [&str; 2] = ["strip_matching_host_port", "strip_any_host_port"];
const ADDRESS_SETTINGS: [&str; 3] = [
    "use_remote_address",
    "xff_num_trusted_hops",
    "original_ip_detection_extensions",
];
const EARLY_MUTATIONS: &str = "early_header_mutation_extensions";

/// A filter or a setting of the manager that shapes a value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    name: String,
    /// Its part that concerns the value, as JSON. Empty if the files don't show it.
    setting: String,
}

/// Lists the sources of some values in a listener. The configuration has the rules that read them.
type Sources = fn(Site<'_>, &Config) -> BTreeSet<Source>;

pub fn compare(old: Site<'_>, new: Site<'_>, report: &mut Report) {
    // A list of filters is only a part of a chain.
    if old.manager.is_bare_list() || new.manager.is_bare_list() {
        return;
    }

    #[rustfmt::skip]
    let inputs: [(Code, Sources, &str, &str); 3] = [
        (Code::ChangedScope, scope_sources, "scope", "run again"),
        (Code::ChangedKey, key_sources, "key", "run again"),
        (Code::ChangedFingerprint, fingerprint_sources, "fingerprint", "get 422"),
    ];
    for (code, sources, input, result) in inputs {
        let before = sources(old, old.config);
        let after = sources(new, old.config);
        let changed: BTreeSet<&str> = before
            .symmetric_difference(&after)
            .map(|source| source.name.as_str())
            .collect();
        if changed.is_empty() {
            continue;
        }

        report.warn(
            code,
            (new.manager.path(), new.manager.span()),
            format!(
                "the change of {} may give a request another {input}: then retries of earlier ones {result}",
                Vec::from_iter(changed).join(", ")
            ),
            format!("make sure that your clients' requests keep their {input}, or first let them stop retrying"),
        );
    }
}

fn scope_sources(site: Site<'_>, config: &Config) -> BTreeSet<Source> {
    let mut sources = BTreeSet::new();

    for part in config.enforced_rules().flat_map(scope_parts) {
        match part {
            ScopePart::Header(name) => sources.extend(header_sources(site, name)),
            ScopePart::Authorization => sources.extend(header_sources(site, "authorization")),
            ScopePart::Cookie(_) => sources.extend(header_sources(site, "cookie")),
            ScopePart::Property(path) => sources.extend(property_sources(site, path)),
            // The client brings these, whatever the listener does.
            ScopePart::JwtClaim { .. } | ScopePart::PeerCertificate(_) | ScopePart::Constant(_) => {
            }
        }
    }

    sources
}

fn key_sources(site: Site<'_>, config: &Config) -> BTreeSet<Source> {
    let headers = config.enforced_rules().flat_map(|rule| key_headers(rule));

    headers
        .flat_map(|header| header_sources(site, &header.to_ascii_lowercase()))
        // Nearly any filter could set a key, and hardly any does.
        .filter(|source| !source.setting.is_empty())
        .collect()
}

fn fingerprint_sources(site: Site<'_>, config: &Config) -> BTreeSet<Source> {
    let mut sources = BTreeSet::from_iter(manager_settings(site, &PATH_SETTINGS));

    for rule in config.enforced_rules() {
        if rule.fingerprint.authority == AuthorityPart::Whole {
            sources.extend(manager_settings(site, &PORT_SETTINGS));
        }
        for header in &rule.fingerprint.headers {
            let of_header = header_sources(site, header).into_iter();
            sources.extend(of_header.filter(|source| !source.setting.is_empty()));
        }
    }

    for effects in effects_in_front(site) {
        let areas = [
            Area::Method,
            Area::Host,
            Area::Path,
            Area::Query,
            Area::Body,
        ];
        let is_written = |area| effects.of(area) == Change::Written;
        let filter = effects.filter;
        let decompresses =
            filter.package() == Some("decompressor") && filter.decompresses_requests();
        if areas.into_iter().any(is_written) || decompresses {
            sources.insert(Source {
                name: effects.name().to_owned(),
                setting: filter.node().to_json().to_string(),
            });
        }
    }

    sources
}

/// What sets or removes the header with this name in lower case.
fn header_sources(site: Site<'_>, header: &str) -> Vec<Source> {
    let table = site.manager.routes(site.manifest);
    let table = table.as_ref().map(|table| RouteTable::from(&table.node));

    let early_mutations = site.manager.node().list(EARLY_MUTATIONS);
    let mut sources = mentions(EARLY_MUTATIONS, early_mutations, header);
    if table.is_some_and(|table| table.is_internal_only(header)) {
        sources.push(Source {
            name: "internal_only_headers".to_owned(),
            setting: header.to_owned(),
        });
    }

    for effects in effects_in_front(site) {
        let name = effects.name();
        match effects.of_header(header) {
            Change::No => {}
            Change::Unseen => sources.push(Source {
                name: name.to_owned(),
                setting: String::new(),
            }),
            Change::Written => {
                sources.extend(mentions(name, effects.filter.all_settings(table), header));
            }
        }
    }

    sources
}

/// What may set the attribute, the metadata or the filter state at this path.
fn property_sources(site: Site<'_>, path: &[String]) -> Vec<Source> {
    if path.first().is_some_and(|root| root == "source") {
        return manager_settings(site, &ADDRESS_SETTINGS);
    }

    let name = path.last().map(|name| name.to_ascii_lowercase());
    effects_in_front(site)
        .iter()
        .flat_map(|effects| {
            let settings = [effects.filter.node()];
            mentions(
                effects.name(),
                settings,
                name.as_deref().unwrap_or_default(),
            )
        })
        .collect()
}

/// The innermost maps in these settings that have `word` in a value. The rest of a filter, such as
/// the keys of `jwt_authn`, may change freely.
fn mentions<'m>(
    name: &str,
    settings: impl IntoIterator<Item = &'m Node>,
    word: &str,
) -> Vec<Source> {
    let has_word = |value: &Node| {
        value
            .text()
            .is_some_and(|text| text.to_ascii_lowercase().contains(word))
    };
    let mentioning = find_all(settings, |node| {
        let mut values = node.members().iter().map(|(_, value)| value);
        values
            .any(|value| has_word(value) || value.items().iter().any(has_word))
            .then_some(node)
    });

    mentioning
        .into_iter()
        .map(|node| Source {
            name: name.to_owned(),
            setting: node.to_json().to_string(),
        })
        .collect()
}

/// Those of the manager's settings with these names that are set, and not to `false`.
fn manager_settings(site: Site<'_>, names: &[&str]) -> Vec<Source> {
    let mut sources = Vec::new();

    for name in names {
        let value = site.manager.node().get(name).map(Node::to_json);
        if let Some(value) = value.filter(|value| *value != false) {
            sources.push(Source {
                name: (*name).to_owned(),
                setting: value.to_string(),
            });
        }
    }

    sources
}

fn effects_in_front(site: Site<'_>) -> Vec<Effects<'_>> {
    Effects::of_filters(site.manifest, site.manager, &site.filters_in_front())
}
