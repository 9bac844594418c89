//! Joins the parts into which `run` splits the output of `protect`, so that the dump of that Envoy
//! reads like the dump of one that has started with the output itself.

use crate::PROTECT_NOTES;
use crate::node::{Node, Value, spells_field};

/// The file of the clusters that reloads have added. The other parts are in its folder.
pub const ADDED_CLUSTERS: &str = "added-clusters.json";
/// Stands between the name of a filter and the number that tells it from its namesakes.
pub const COPY_SEPARATOR: &str = "--";

/// The name of the filter and of the runtime layer by which `run` refuses payments at a stop.
pub const GATE: &str = "idempotency_stop";

/// The key under `filter_metadata` of a route table or a route, which has the fields below.
pub const NAMESPACE: &str = "idempotency.run";
/// The table's name in the output.
pub const TABLE_NAME: &str = "name";
/// The setting of the table's connection manager, which its routes have instead.
pub const IDLE_TIMEOUT: &str = "stream_idle_timeout";
/// Marks a table that has this field only because the default differs for RDS.
pub const VALIDATE_CLUSTERS: &str = "validate_clusters";
/// The notes of `protect`, which belong to the store's cluster.
pub const NOTES: &str = "notes";
/// Marks a route that is only there for the payments of an earlier output.
pub const IS_EARLIER: &str = "is_earlier";

const PATH: [&str; 2] = ["path_config_source", "path"];
const FILTER_METADATA: [&str; 2] = ["metadata", "filter_metadata"];

struct Parts {
    folder: String,
    filters: Vec<Node>,
    tables: Vec<Node>,
}

impl Node {
    /// Changes only the `/config_dump` of an Envoy that `run` has started.
    pub fn join_split_dump(&mut self) {
        for section in self.list_mut("configs") {
            for name in ["bootstrap", "static_listeners"] {
                if let Some(part) = section.at_mut(&[name]) {
                    part.remove_gate();
                }
            }
        }

        let mut sections = self.list("configs").iter();
        let source = sections
            .find_map(|section| section.at(&["bootstrap", "dynamic_resources", "cds_config"]));
        let path = source.and_then(|source| source.at(&PATH)?.text());
        let Some(folder) = path.and_then(|path| path.strip_suffix(ADDED_CLUSTERS)) else {
            return;
        };

        let folder = folder.to_owned();
        let sections = self.list_mut("configs");
        let parts = Parts {
            folder,
            filters: copies(sections, "ecds_filters", "ecds_filter"),
            tables: copies(sections, "dynamic_route_configs", "route_config"),
        };

        let mut joined = Vec::new();
        for section in sections.iter_mut() {
            if let Some(bootstrap) = section.at_mut(&["bootstrap"]) {
                bootstrap.remove("dynamic_resources");
            }
            if let Some(listeners) = section.at_mut(&["static_listeners"]) {
                parts.join_below(listeners, &mut joined);
            }
            parts.join_clusters(section);
        }

        for section in sections {
            for list in ["ecds_filters", "dynamic_route_configs"] {
                section.retain_items(list, |entry| {
                    let mut names = entry.children().filter_map(|part| part.text_field("name"));
                    !names.any(|name| joined.iter().any(|other| other == name))
                });
            }
        }
    }

    fn remove_gate(&mut self) {
        let is_gate = |entry: &Self| entry.text_field("name") == Some(GATE);
        for list in ["http_filters", "layers"] {
            if self.list(list).iter().any(is_gate) {
                self.retain_items(list, |entry| !is_gate(entry));
            }
        }

        self.children_mut().for_each(Self::remove_gate);
    }

    fn at_mut(&mut self, names: &[&str]) -> Option<&mut Self> {
        let Some((name, below)) = names.split_first() else {
            return Some(self);
        };
        let Value::Map(members) = &mut self.value else {
            return None;
        };

        let mut members = members.iter_mut();
        let (_, member) = members.find(|(spelled, _)| spells_field(spelled, name))?;
        member.at_mut(below)
    }

    fn items_mut(&mut self, name: &str) -> Option<&mut Vec<Self>> {
        if let Value::List(items) = &mut self.at_mut(&[name])?.value {
            Some(items)
        } else {
            None
        }
    }

    fn list_mut(&mut self, name: &str) -> &mut [Self] {
        self.items_mut(name).map_or(&mut [], Vec::as_mut_slice)
    }

    /// Filters a list, and removes an empty one, as a dump does.
    fn retain_items(&mut self, name: &str, keep: impl FnMut(&Self) -> bool) {
        if let Some(items) = self.items_mut(name) {
            items.retain(keep);
        }
        if self.list(name).is_empty() {
            self.remove(name);
        }
    }
}

impl Parts {
    /// Puts the parts into the managers below `node`, and adds their names to `joined`. A part that
    /// Envoy has rejected is not in the dump, so its reference stays.
    fn join_below(&self, node: &mut Node, joined: &mut Vec<String>) {
        for child in node.children_mut() {
            self.join_below(child, joined);
        }

        let name = node.get("name");
        if let Some(filter) = self.find(&self.filters, node.get("config_discovery"), name) {
            joined.extend(filter.text_field("name").map(str::to_owned));
            join_filter(node, filter);
        }

        let name = node.at(&["rds", "route_config_name"]);
        if let Some(table) = self.find(&self.tables, node.get("rds"), name) {
            joined.extend(table.text_field("name").map(str::to_owned));
            join_table(node, table.clone());
        }
    }

    /// The resource of this name, if the reference to it names one of our files.
    fn find<'n>(
        &self,
        resources: &'n [Node],
        reference: Option<&Node>,
        name: Option<&Node>,
    ) -> Option<&'n Node> {
        let path = reference?.get("config_source")?.at(&PATH)?.text()?;
        let name = name?.text().filter(|_| path.starts_with(&self.folder))?;

        let mut resources = resources.iter();
        resources.find(|resource| resource.text_field("name") == Some(name))
    }

    fn join_clusters(&self, section: &mut Node) {
        let added = section.list("dynamic_active_clusters").to_vec();
        let Some(entries) = section.items_mut("static_clusters") else {
            return;
        };
        entries.extend(added);

        let notes = self.tables.iter().find_map(|table| note(table, NOTES));
        for entry in entries {
            let path = ["cluster", "metadata", "filter_metadata", PROTECT_NOTES];
            if let Some((stale, notes)) = entry.at_mut(&path).zip(notes) {
                stale.clone_from(notes);
            }
        }
        section.remove("dynamic_active_clusters");
    }
}

/// The resources in one list of the dump's sections.
fn copies(sections: &[Node], list: &str, field: &str) -> Vec<Node> {
    let entries = sections.iter().flat_map(|section| section.list(list));
    entries
        .filter_map(|entry| entry.get(field).cloned())
        .collect()
}

fn join_filter(entry: &mut Node, filter: &Node) {
    entry.remove("config_discovery");
    if let Some(typed_config) = filter.get("typed_config") {
        let mut typed_config = typed_config.clone();
        remove_padding(&mut typed_config);
        entry.set("typed_config", typed_config);
    }

    if let Some(Value::Text(name)) = entry.at_mut(&["name"]).map(|name| &mut name.value) {
        name.truncate(name.find(COPY_SEPARATOR).unwrap_or(name.len()));
    }
}

/// Each reload adds spaces to the filter's settings.
fn remove_padding(node: &mut Node) {
    let settings = node.at_mut(&["configuration", "value"]);
    if let Some(Value::Text(text)) = settings.map(|settings| &mut settings.value) {
        text.truncate(text.trim_end_matches(' ').len());
    }

    node.children_mut().for_each(remove_padding);
}

fn join_table(manager: &mut Node, mut table: Node) {
    let idle_timeout = note(&table, IDLE_TIMEOUT).cloned();
    let is_earlier = |route: &Node| note(route, IS_EARLIER).is_some();

    table.retain_items("virtual_hosts", |host| {
        let routes = host.list("routes");
        routes.is_empty() || !routes.iter().all(is_earlier)
    });
    for host in table.list_mut("virtual_hosts") {
        host.retain_items("routes", |route| !is_earlier(route));

        for route in host.list_mut("routes") {
            let moved = idle_timeout.as_ref().and_then(Node::seconds);
            if let Some(action) = route.at_mut(&["route"])
                && action.get("idle_timeout").and_then(Node::seconds) == moved
            {
                action.remove("idle_timeout");
            }
        }
    }

    match note(&table, TABLE_NAME).filter(|name| name.text() != Some("")) {
        Some(name) => table.set("name", name.clone()),
        None => table.remove("name"),
    }
    if note(&table, VALIDATE_CLUSTERS).is_some() {
        table.remove(VALIDATE_CLUSTERS);
    }
    table.remove("@type");
    remove_notes(&mut table);

    manager.remove("rds");
    manager.set("route_config", table);
    if let Some(timeout) = idle_timeout {
        manager.set(IDLE_TIMEOUT, timeout);
    }
}

fn note<'n>(message: &'n Node, name: &str) -> Option<&'n Node> {
    message.at(&FILTER_METADATA)?.at(&[NAMESPACE, name])
}

/// Also removes the messages that held nothing else.
fn remove_notes(table: &mut Node) {
    let path = ["metadata", "filter_metadata", NAMESPACE];
    let mut path = path.as_slice();

    while let Some((name, above)) = path.split_last()
        && let Some(parent) = table.at_mut(above)
    {
        parent.remove(name);
        if !parent.members().is_empty() {
            return;
        }
        path = above;
    }
}
