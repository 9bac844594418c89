//! Tells whether a header that reaches the idempotency filter can still be the client's own.

use std::collections::BTreeSet;

use envoy_yaml::NodeAtPath;
use idempotency::config::Rule;

use super::effects::{Change, Effects};
use super::gap::Gap;
use super::header_copy::HeaderCopy;
use super::header_setter::{HeaderSetter, mutation_gap};
use crate::envoy::{ConnectionManager, FilterPosition, HttpFilter, Route, RouteLevel, RouteTable};
use crate::paths::overlap::{Overlap, RuleSet};
use crate::paths::route_table::{self, VisitedRoute};

/// Who decides on a header's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeaderOrigin<'m> {
    /// Envoy replaces or removes the client's value in every covered request.
    Envoy,
    /// This filter does so, but not in every covered request.
    Partly {
        filter: &'m str,
        gap: Gap,
    },
    /// This filter or setting fills it from another header of the client, so removing it doesn't
    /// help.
    Copied(&'m str),
    /// That is up to these filters, whose code or server the files don't show.
    Unseen(Vec<&'m str>),
    Client,
}

/// What a request passes before it reaches the idempotency filter.
pub struct PrecedingFilters<'m> {
    position: FilterPosition<'m>,
    tables: Vec<NodeAtPath>,
    in_front: Vec<Effects<'m>>,
}

/// What reads a header.
#[derive(Clone, Copy)]
enum Reader {
    Scope,
    /// A mutation of the filter with this index among those in front.
    Copy(usize),
}

impl Reader {
    /// A scope refuses a header that occurs twice, while a copy takes the client's line.
    fn is_exposed_by(self, gap: Gap) -> bool {
        gap != Gap::Appended || matches!(self, Self::Copy(_))
    }
}

impl<'m> PrecedingFilters<'m> {
    pub fn new(position: FilterPosition<'m>) -> Self {
        Self {
            position,
            tables: position.manager.possible_tables(position.manifest),
            in_front: Effects::in_front(position),
        }
    }

    /// Traces a header, in lower case, in the requests of the rules that read it.
    pub fn origin(&self, header: &str, is_reader: impl Fn(&Rule) -> bool) -> HeaderOrigin<'m> {
        let rules = RuleSet::filtered(self.position.config, is_reader);

        match self.find_copier(header, &rules) {
            Some(copier) => HeaderOrigin::Copied(copier),
            None => self.origin_without_copies(header, Reader::Scope, &rules),
        }
    }

    /// Whether `internal_only_headers` has the header.
    pub fn is_internal_only(&self, header: &str) -> bool {
        let is_listed = |table: &NodeAtPath| RouteTable::from(&table.node).is_internal_only(header);

        self.position.manager.node().get("scoped_routes").is_none()
            && self.tables.iter().any(is_listed)
    }

    /// Whether the header has this claim of a verified token in the requests of these rules, and
    /// nothing else.
    pub fn has_claim(&self, header: &str, claim: &str, is_reader: impl Fn(&Rule) -> bool) -> bool {
        let mut claims = Vec::new();
        for effects in &self.in_front {
            if effects.on_clients_header(header) != Change::Written {
                continue;
            }

            let copied = claims_in_header(effects.filter, header);
            if copied.is_empty() {
                return false;
            }
            claims.extend(copied);
        }

        !claims.is_empty()
            && claims.iter().all(|copied| *copied == claim)
            && self.origin(header, is_reader) == HeaderOrigin::Envoy
    }

    /// Whether the tokens of at most one issuer are accepted. Two issuers may give the same subject
    /// to different callers.
    pub fn has_one_issuer(&self) -> bool {
        let mut issuers = BTreeSet::new();
        for effects in &self.in_front {
            for (name, provider) in effects.filter.jwt_providers() {
                issuers.insert(provider.text_field("issuer").unwrap_or(name));
            }
        }

        issuers.len() <= 1
    }

    fn origin_without_copies(
        &self,
        header: &str,
        reader: Reader,
        rules: &RuleSet<'_>,
    ) -> HeaderOrigin<'m> {
        if self.is_replaced_early(header, reader) {
            return HeaderOrigin::Envoy;
        }

        let passed = match reader {
            Reader::Scope => self.in_front.len(),
            Reader::Copy(index) => index,
        };
        let mut writers = Vec::new();
        let mut unseen = Vec::new();
        for effects in self.in_front.iter().take(passed) {
            match effects.on_clients_header(header) {
                Change::Written => writers.push(effects),
                Change::Unseen => unseen.push(effects.name()),
                Change::No => {}
            }
        }

        let Some(last) = writers.last() else {
            return if unseen.is_empty() {
                HeaderOrigin::Client
            } else {
                HeaderOrigin::Unseen(unseen)
            };
        };

        let setters: Vec<HeaderSetter<'_>> = writers
            .iter()
            .map(|effects| HeaderSetter::new(effects.filter, header, self.position.config, rules))
            .collect();
        match self.find_gap(&setters, reader, rules) {
            Some(gap) => HeaderOrigin::Partly {
                filter: last.name(),
                gap,
            },
            None => HeaderOrigin::Envoy,
        }
    }

    /// Whether the client's own header is gone before any filter runs.
    fn is_replaced_early(&self, header: &str, reader: Reader) -> bool {
        let manager = self.position.manager;
        if header == "x-forwarded-client-cert" {
            return ["SANITIZE", "SANITIZE_SET"]
                .contains(&manager.client_certificate_details().value);
        }

        // Behind a balancer with an internal address, all clients count as internal. And without
        // the peer's address, Envoy believes an internal one in x-forwarded-for.
        if self.is_internal_only(header) && !manager.has_internal_callers() {
            return true;
        }

        mutation_gap(&manager.early_mutations(), header)
            .is_none_or(|gap| !reader.is_exposed_by(gap))
    }

    /// Returns the name of a filter or a setting that copies a client's header into this one, also
    /// by way of others.
    fn find_copier(&self, header: &str, rules: &RuleSet<'_>) -> Option<&'m str> {
        let mut traced = BTreeSet::from([header.to_owned()]);

        for (index, effects) in self.in_front.iter().enumerate().rev() {
            let mut copies = self.copies_of(effects.filter, rules);

            while let Some(next) = copies.iter().position(|copy| traced.contains(&copy.target)) {
                let Some(source) = copies.swap_remove(next).source else {
                    return Some(effects.name());
                };
                let origin = self.origin_without_copies(&source, Reader::Copy(index), rules);
                if origin != HeaderOrigin::Envoy {
                    return Some(effects.name());
                }
                traced.insert(source);
            }
        }

        // No header is verified that early.
        let early_mutations = self.position.manager.early_mutations().into_iter();
        early_mutations
            .flat_map(HeaderCopy::in_mutation)
            .any(|copy| traced.contains(&copy.target))
            .then_some(ConnectionManager::EARLY_MUTATIONS)
    }

    /// Lists the copies that a filter may make in a covered request, each once.
    fn copies_of(&self, filter: HttpFilter<'_>, rules: &RuleSet<'_>) -> Vec<HeaderCopy> {
        let mut copies = BTreeSet::from_iter(HeaderCopy::in_setting(filter.node()));

        if self
            .tables
            .iter()
            .any(|table| filter.has_setting_below(&table.node))
        {
            self.walk_covered(rules, |_, levels| {
                let settings = levels.iter().flat_map(|level| filter.settings_in(*level));
                copies.extend(settings.flat_map(HeaderCopy::in_setting));
            });
        }

        Vec::from_iter(copies)
    }

    /// Finds a route with covered requests on which all setters have a gap, and returns the gap of
    /// the last one.
    fn find_gap(
        &self,
        setters: &[HeaderSetter<'_>],
        reader: Reader,
        rules: &RuleSet<'_>,
    ) -> Option<Gap> {
        if self.tables.is_empty() {
            return common_gap(setters, reader, |setter| setter.gap_without_routes());
        }

        let is_retargeted = self.is_retargeted();
        let mut found = None;
        self.walk_covered(rules, |route, levels| {
            if found.is_none() {
                let covers_any_path = is_retargeted || route.named_rule().is_some();
                found = common_gap(setters, reader, |setter| {
                    setter.gap(route, levels, covers_any_path)
                });
            }
        });
        found
    }

    /// Visits each route on which a covered request may pass the filters in front, with the levels
    /// that have their settings.
    fn walk_covered(
        &self,
        rules: &RuleSet<'_>,
        mut visit: impl FnMut(Route<'_>, &[RouteLevel<'_>]),
    ) {
        let entry = self.position.entry();
        let is_retargeted = self.is_retargeted();

        for table in &self.tables {
            route_table::walk(&table.node, self.position.config, |visited| {
                if is_retargeted || (visited.runs(entry) && visited.overlap(rules) != Overlap::No) {
                    for levels in levels_by_cluster(visited) {
                        visit(visited.route(), &levels);
                    }
                }
            });
        }
    }

    /// Whether a request can pass a filter on any route, and become a covered one afterwards.
    fn is_retargeted(&self) -> bool {
        self.in_front
            .iter()
            .any(|effects| effects.on_target() == Change::Written)
    }
}

/// The claims that the providers of a `jwt_authn` filter copy into a header.
fn claims_in_header<'m>(filter: HttpFilter<'m>, header: &str) -> Vec<&'m str> {
    filter
        .jwt_providers()
        .flat_map(|(_, provider)| provider.list("claim_to_headers"))
        .filter(|copy| {
            copy.text_field("header_name")
                .is_some_and(|name| name.eq_ignore_ascii_case(header))
        })
        .filter_map(|copy| copy.text_field("claim_name"))
        .collect()
}

/// A weighted cluster has settings for filters too, which come before those of its route.
pub(super) fn levels_by_cluster<'m>(visited: &VisitedRoute<'_, 'm>) -> Vec<Vec<RouteLevel<'m>>> {
    let mut choices = Vec::new();
    if let Some(action) = visited.route().action() {
        for cluster in action.weighted_clusters() {
            let mut levels = vec![cluster.level()];
            levels.extend(visited.settings());
            choices.push(levels);
        }
    }
    if choices.is_empty() {
        choices.push(visited.settings().to_vec());
    }

    choices
}

/// Returns the gap of the last setter, unless any of them has none.
fn common_gap(
    setters: &[HeaderSetter<'_>],
    reader: Reader,
    gap_of: impl Fn(&HeaderSetter<'_>) -> Option<Gap>,
) -> Option<Gap> {
    let mut last = None;
    for setter in setters {
        last = Some(gap_of(setter).filter(|gap| reader.is_exposed_by(*gap))?);
    }
    last
}
