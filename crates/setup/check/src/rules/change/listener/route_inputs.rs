//! Lists the parts of a request by which Envoy chooses between the covered routes. They matter
//! where those routes treat a request differently.

use std::collections::BTreeSet;

use envoy_model::paths::overlap::{Overlap, RuleSet};
use envoy_model::paths::route_table;
use serde_json::json;

use super::dependencies::{AUTHORITY, CLAIMS, Dependencies, Dependency, PATH, STATE};
use super::front::Front;
use super::step::Step;
use crate::rules::change::choice::choice;

/// The conditions of a route besides its headers, each with the parts that it reads.
const CONDITIONS: [(&str, &[&str]); 4] = [
    ("query_parameters", &[PATH]),
    ("cookies", &["cookie"]),
    ("dynamic_metadata", &[CLAIMS, STATE]),
    ("filter_state", &[STATE]),
];
const IGNORES_PORT: &str = "ignore_port_in_host_matching";
const HOST_HEADER: &str = "vhost_header";

#[derive(Default)]
pub struct RouteInputs {
    parts: BTreeSet<String>,
    has_several_hosts: bool,
    /// Whether some of the routes choose the rule differently.
    pub decide_rule: bool,
    /// The most harmful dependence on the route so far.
    dependency: Option<Dependency>,
}

impl RouteInputs {
    pub fn new(front: &Front<'_>) -> Self {
        let rules = RuleSet::enforced(front.config);
        let mut inputs = Self::default();
        let mut first_choice = None;

        for table in front.tables {
            let mut hosts = BTreeSet::new();

            route_table::walk(&table.node, front.config, |visited| {
                let route = visited.route();
                if route.named_rule().is_none() && visited.find_by_match(&rules).0 == Overlap::No {
                    return;
                }
                hosts.insert(visited.host_index());

                let chosen = choice(front.position, &visited.levels);
                inputs.decide_rule |= *first_choice.get_or_insert(chosen) != chosen;

                let condition = route.condition();
                let headers = condition.headers().map(|header| header.name().to_owned());
                inputs.parts.extend(headers);
                for (name, parts) in CONDITIONS {
                    if condition.node().get(name).is_some() {
                        inputs.parts.extend(parts.iter().map(|&part| part.into()));
                    }
                }
            });

            if hosts.len() > 1 {
                let header = table.node.text_field(HOST_HEADER).unwrap_or(AUTHORITY);
                inputs.parts.insert(header.to_owned());
                inputs.has_several_hosts = true;
            }
        }

        inputs
    }

    /// Notes that an input depends on which of the routes takes a request.
    pub fn add_to(&mut self, dependencies: &mut Dependencies, dependency: Dependency) {
        for part in &self.parts {
            dependencies.add(part, dependency);
        }
        self.dependency = self.dependency.max(Some(dependency));
    }

    /// One step for each setting of a table that changes how Envoy finds the virtual host.
    pub fn host_steps(&self, front: &Front<'_>) -> Vec<Step> {
        let dependency = self.dependency.filter(|_| self.has_several_hosts);
        let mut steps = Vec::new();

        for table in front.tables {
            if table.node.flag(IGNORES_PORT) {
                steps.push(Step::new(IGNORES_PORT, json!(IGNORES_PORT), dependency));
            }
            if let Some(header) = table.node.text_field(HOST_HEADER) {
                let settings = json!([HOST_HEADER, header]);
                steps.push(Step::new(HOST_HEADER, settings, dependency));
            }
        }
        steps
    }
}
