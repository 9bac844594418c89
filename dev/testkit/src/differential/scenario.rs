//! Merges one or several cases into a listener with its clusters.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::case::{Case, Execution, FOLDER, Probe, load};
use crate::Rng;

const COMBINATIONS: usize = 16;
/// How many cases are drawn for a combination. Those that don't fit the earlier ones are left out.
const DRAWS: usize = 8;

static BASE: LazyLock<Value> = LazyLock::new(|| load(&format!("{FOLDER}/base.yaml")));

pub struct Scenario {
    /// The name of its listener.
    pub name: String,
    pub cases: Vec<Case>,
    settings: Value,
}

/// Returns a scenario for each case, and then the combinations of this seed.
pub fn scenarios(cases: &[Case], seed: u64) -> Vec<Scenario> {
    let mut groups: Vec<Vec<Case>> = cases.iter().map(|case| vec![case.clone()]).collect();

    let mut rng = Rng::new(seed);
    for number in 0..COMBINATIONS {
        // One inline case decides for all others, so most combinations have none.
        let candidates: Vec<&Case> = cases
            .iter()
            .filter(|case| !case.claims.iter().any(|claim| claim == "all"))
            .filter(|case| number % 4 == 0 || case.execution == Execution::Detached)
            .collect();
        if !candidates.is_empty() {
            groups.push(draw_combination(&candidates, &mut rng));
        }
    }

    groups
        .into_iter()
        .enumerate()
        .map(|(number, group)| Scenario::new(number, group).unwrap())
        .collect()
}

fn draw_combination(candidates: &[&Case], rng: &mut Rng) -> Vec<Case> {
    let mut group: Vec<Case> = Vec::new();

    for _ in 0..DRAWS {
        let case = rng.pick(candidates);
        if group
            .iter()
            .any(|member| excludes(member, case) || excludes(case, member))
        {
            continue;
        }

        group.push(case.clone());
        if Scenario::new(0, group.clone()).is_none() {
            group.pop();
        }
    }

    group
}

fn excludes(case: &Case, other: &Case) -> bool {
    let shares_claim = case.claims.iter().any(|claim| other.claims.contains(claim));
    // What the other case says of the base route would not hold for these routes.
    let bypasses_other = case.settings.get("routes").is_some()
        && (other.execution == Execution::Inline || other.draws_host);

    case.name == other.name || shares_claim || bypasses_other
}

impl Scenario {
    /// Returns `None` if two of the cases give one field different values.
    pub fn new(number: usize, cases: Vec<Case>) -> Option<Self> {
        let mut settings = BASE.clone();
        for (index, case) in cases.iter().enumerate() {
            let mut earlier = cases[..index].iter();
            if earlier.any(|other| conflicts(&other.settings, &case.settings)) {
                return None;
            }
            merge(&mut settings, &case.settings);
        }

        let name = format!("shop{number}");
        let settings = serde_json::from_str(&settings.to_string().replace("$NAME", &name)).unwrap();
        Some(Self {
            name,
            cases,
            settings,
        })
    }

    pub fn title(&self) -> String {
        let names: Vec<&str> = self.cases.iter().map(|case| case.name.as_str()).collect();
        format!("{} ({})", self.name, names.join(" + "))
    }

    pub fn probes(&self) -> impl Iterator<Item = &Probe> {
        // Envoy also draws for a request that it answers, but no host then shows what it drew.
        let probes = self.cases.iter().flat_map(|case| &case.requests);
        probes.filter(|probe| probe.runs > 0 || !self.draws_host())
    }

    pub fn execution(&self) -> Execution {
        let mut executions = self.cases.iter().map(|case| case.execution);
        executions
            .find(|execution| *execution == Execution::Inline)
            .unwrap_or_default()
    }

    pub fn draws_host(&self) -> bool {
        self.cases.iter().any(|case| case.draws_host)
    }

    pub fn is_traced(&self) -> bool {
        self.settings["manager"].get("tracing").is_some()
    }

    pub fn has_tls(&self) -> bool {
        self.settings["chain"].get("transport_socket").is_some()
    }

    pub fn has_proxy_protocol(&self) -> bool {
        let filters = self.settings["listener"]["listener_filters"].to_string();
        filters.contains("ProxyProtocol")
    }

    /// The listener, without its address.
    pub fn listener(&self) -> Value {
        let mut chain = self.part("chain");
        let manager = json!({"name": "manager", "typed_config": self.manager()});
        push(&mut chain["filters"], manager);

        let mut listener = self.part("listener");
        listener["filter_chains"] = json!([chain]);
        listener
    }

    pub fn clusters(&self) -> [Value; 2] {
        [self.part("cluster"), self.part("other_cluster")]
    }

    /// The content of the file `$NAME.json`, from which Envoy discovers routes or endpoints.
    pub fn discovered(&self) -> Option<&Value> {
        self.settings.get("discovered")
    }

    fn manager(&self) -> Value {
        let mut manager = self.part("manager");
        manager["http_filters"] = self.part("filters");
        let router = json!({"name": "router", "typed_config": self.part("router")});
        push(&mut manager["http_filters"], router);

        if self.settings.get("table").is_some() {
            manager["route_config"] = self.table();
        }
        manager
    }

    fn table(&self) -> Value {
        let mut route = self.part("route");
        route["route"] = self.part("action");

        let mut host = self.part("host");
        host["routes"] = self.part("routes");
        push(&mut host["routes"], route);

        let mut table = self.part("table");
        let hosts = table["virtual_hosts"].as_array_mut().unwrap();
        hosts.insert(0, host);
        table
    }

    fn part(&self, name: &str) -> Value {
        self.settings[name].clone()
    }
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().unwrap().push(item);
}

fn merge(target: &mut Value, patch: &Value) {
    match (target, patch) {
        (Value::Array(items), Value::Array(more)) => items.extend_from_slice(more),
        (Value::Object(fields), Value::Object(changes)) => {
            for (name, change) in changes {
                if change.is_null() {
                    fields.remove(name);
                } else if let Some(replaced) = name.strip_suffix('!') {
                    fields.insert(replaced.to_owned(), change.clone());
                } else {
                    merge(fields.entry(name).or_insert(Value::Null), change);
                }
            }
        }
        (target, _) => *target = patch.clone(),
    }
}

fn conflicts(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Array(_), Value::Array(_)) => false,
        (Value::Object(left), Value::Object(right)) => left.iter().any(|(name, value)| {
            let field = name.trim_end_matches('!');
            let is_replaced = right.contains_key(&format!("{field}!"));

            is_replaced
                || right
                    .get(field)
                    .is_some_and(|other| field != name || conflicts(value, other))
        }),
        _ => left != right,
    }
}
