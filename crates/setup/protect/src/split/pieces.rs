//! Cuts our filters and the route tables out of one output.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;

use envoy_templates::blocks::Pinning;
use envoy_yaml::split::{
    ADDED_CLUSTERS, COPY_SEPARATOR, IDLE_TIMEOUT, NAMESPACE, NOTES, TABLE_NAME, VALIDATE_CLUSTERS,
};
use envoy_yaml::{PROTECT_NOTES, spells_field};
use idempotency::config::{self, Config};
use serde_json::{Value, json};

use super::part::{Part, PartKind};
use super::{breakers, json, obstacles};
use crate::obstacle::Obstacle;

/// The name of the filter, with which those of our other filters begin.
pub const OURS: &str = "idempotency";
/// These filters carry the ID of a whole route table, which can't change in two listeners at once.
/// They stay in their listeners, so that a change of such a table needs a restart.
const OF_TABLE_ID: &str = "idempotency_table";
const EXECUTION_LISTENER: &str = "idempotency_execute";
const WITH_MATCHER: &str =
    "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher";
const XDS_SOURCES: [&str; 4] = ["config_source", "eds_config", "rtds_config", "sds_config"];
pub const NOTES_PATH: [&str; 3] = ["metadata", "filter_metadata", PROTECT_NOTES];

/// One configuration, cut into what stays in the bootstrap and what Envoy reads from files.
#[derive(Clone)]
pub struct Pieces {
    /// The bootstrap without its clusters. It refers to the parts.
    pub fixed: Value,
    pub parts: Vec<Part>,
    /// The settings of the filter, which all listeners share but for the execution cluster.
    pub config: Config,
    /// Whether Envoy gets secrets, endpoints or anything else by xDS, apart from our parts.
    pub has_own_xds: bool,
    clusters: Vec<Value>,
}

struct Cutter<'a> {
    folder: &'a Path,
    filters: Vec<Part>,
    tables: Vec<Part>,
}

impl Pieces {
    pub fn new(output: &[u8], folder: &Path, arguments: &[OsString]) -> Result<Self, Obstacle> {
        let document = json::parse(output)?;
        let mut fixed = document.to_json();
        obstacles::check_bootstrap(&fixed, arguments)?;
        let has_own_xds = XDS_SOURCES.iter().any(|name| json::has_below(&fixed, name));
        let has_own_routes = ["rds", "vhds", "scoped_routes"]
            .iter()
            .any(|name| json::has_below(&fixed, name));

        let resources =
            json::field_mut(&mut fixed, "static_resources").ok_or(Obstacle::NoFilter)?;
        let mut clusters = json::items_mut(resources, "clusters").to_vec();
        json::take(resources, "clusters");

        let mut cutter = Cutter {
            folder,
            filters: Vec::new(),
            tables: Vec::new(),
        };
        for listener in json::items_mut(resources, "listeners") {
            cutter.cut_listener(listener)?;
        }

        let source = cutter.source(ADDED_CLUSTERS);
        json::set(&mut fixed, &["dynamic_resources", "cds_config"], source);
        complete_node(&mut fixed);

        let mut parts = [vec![Part::clusters()], cutter.filters, cutter.tables].concat();
        parts.sort_by_key(|part| part.kind);
        move_notes(&mut clusters, &mut parts);
        obstacles::check_parts(&document, &parts)?;
        if !has_own_routes && pins_detached_routes(&parts) {
            breakers::reserve(&mut clusters, &fixed, &parts);
        }

        let settings = parts.iter().filter(|part| is_the_filter(part));
        let config = settings
            .filter_map(Part::settings)
            .find_map(|settings| config::load(settings.as_bytes()).ok())
            .ok_or(Obstacle::NoFilter)?;
        Ok(Self {
            fixed,
            parts,
            config,
            has_own_xds,
            clusters,
        })
    }

    pub fn bootstrap(&self) -> Value {
        let mut bootstrap = self.fixed.clone();
        let clusters = self.clusters.clone().into();

        json::set(&mut bootstrap, &["static_resources", "clusters"], clusters);
        bootstrap
    }

    /// The notes of `protect`.
    pub fn notes(&self) -> Option<&Value> {
        json::at(&self.parts.last()?.value, &note_path(NOTES))
    }

    pub fn set_notes(&mut self, notes: Value) {
        if let Some(last) = self.parts.last_mut() {
            note(&mut last.value, NOTES, notes);
        }
    }

    pub fn has_execution_listener(&self) -> bool {
        let mut parts = self.parts.iter();
        parts.any(|part| part.kind == PartKind::ExecutionRoutes)
    }

    pub fn clusters_by_name(&self) -> BTreeMap<String, Value> {
        let clusters = self.clusters.iter();
        clusters
            .map(|cluster| (json::text(cluster, "name").to_owned(), cluster.clone()))
            .collect()
    }
}

impl Cutter<'_> {
    fn cut_listener(&mut self, listener: &mut Value) -> Result<(), Obstacle> {
        let is_execution = is_execution_listener(listener);

        for manager in managers(listener) {
            self.cut_manager(manager, is_execution)?;
        }
        Ok(())
    }

    fn cut_manager(&mut self, manager: &mut Value, is_execution: bool) -> Result<(), Obstacle> {
        let filters = json::items(manager, "http_filters");
        let is_protected = filters
            .iter()
            .any(|entry| json::text(entry, "name") == OURS);
        let has_all_routes = json::field(manager, "route_config")
            .is_some_and(|table| json::field(table, "vhds").is_none());
        if !has_all_routes && is_protected {
            return Err(Obstacle::DynamicRoutes);
        }
        let Some(table) = has_all_routes
            .then(|| json::take(manager, "route_config"))
            .flatten()
        else {
            return Ok(());
        };

        if is_protected {
            for entry in json::items_mut(manager, "http_filters") {
                self.cut_filter(entry, &table)?;
            }
        }
        self.add_table(manager, table, is_execution);
        Ok(())
    }

    /// Lets one of our filters come from a file. It has no default, so that Envoy answers 500 for as
    /// long as it lacks the file's filter.
    fn cut_filter(&mut self, entry: &mut Value, table: &Value) -> Result<(), Obstacle> {
        let name = json::text(entry, "name").to_owned();
        if !name.starts_with(OURS) || name.starts_with(OF_TABLE_ID) {
            return Ok(());
        }
        let Some(typed_config) = json::take(entry, "typed_config") else {
            return Ok(());
        };

        let part = self.add_filter(&name, &typed_config);
        let new_name = json::text(&part.value, "name");
        let configures_it = |message: &Value| {
            let settings = json::field(message, "typed_per_filter_config");
            settings.is_some_and(|settings| settings.get(&name).is_some())
        };
        if new_name != name && json::any(table, &configures_it) {
            return Err(Obstacle::RouteConfiguresFilter(name));
        }

        // A change of the rules can add or remove the matcher.
        let inner = json::at(&typed_config, &["extension_config", "typed_config"]);
        let own_type = json::text(inner.unwrap_or(&typed_config), "@type");
        let discovery = json!({
            "config_source": self.source(&part.file),
            "type_urls": BTreeSet::from([WITH_MATCHER, own_type]),
        });
        json::set(entry, &["name"], new_name.into());
        json::set(entry, &["config_discovery"], discovery);
        Ok(())
    }

    /// Chains share the file of equal filters. Unequal ones need distinct names.
    fn add_filter(&mut self, name: &str, typed_config: &Value) -> Part {
        let mut namesakes = self.filters.iter().filter(|part| name_of(part) == name);
        let count = namesakes.clone().count();
        if let Some(equal) =
            namesakes.find(|part| part.value.get("typed_config") == Some(typed_config))
        {
            return equal.clone();
        }

        let name = match count {
            0 => name.to_owned(),
            _ => format!("{name}{COPY_SEPARATOR}{}", count + 1),
        };
        let part = Part::filter(self.filters.len() + 1, &name, typed_config);
        self.filters.push(part.clone());
        part
    }

    /// A table's own name may be missing or shared, and only its counters would show it.
    fn add_table(&mut self, manager: &mut Value, mut table: Value, is_execution: bool) {
        let number = self.tables.len() + 1;
        let name = format!("{OURS}_routes_{number}");

        let own_name = json::text(&table, "name").to_owned();
        note(&mut table, TABLE_NAME, own_name.into());
        json::set(&mut table, &["name"], name.as_str().into());

        if json::field(&table, VALIDATE_CLUSTERS).is_none() {
            json::set(&mut table, &[VALIDATE_CLUSTERS], true.into());
            note(&mut table, VALIDATE_CLUSTERS, true.into());
        }

        let kind = if is_execution {
            move_idle_timeout(manager, &mut table);
            PartKind::ExecutionRoutes
        } else {
            PartKind::Routes
        };
        let part = Part::routes(kind, number, json::text(manager, "stat_prefix"), table);

        let rds = json!({ "route_config_name": name, "config_source": self.source(&part.file) });
        json::set(manager, &["rds"], rds);
        self.tables.push(part);
    }

    fn source(&self, file: &str) -> Value {
        json!({ "path_config_source": { "path": self.folder.join(file).to_string_lossy() } })
    }
}

/// The connection managers of a listener, with those of its default chain last.
pub fn managers(listener: &mut Value) -> Vec<&mut Value> {
    json::items_mut(listener, "filter_chains");
    let (mut chains, mut default_chain) = (Vec::new(), None);
    for (name, value) in listener.as_object_mut().into_iter().flatten() {
        if spells_field(name, "filter_chains") {
            chains.extend(value.as_array_mut().into_iter().flatten());
        } else if spells_field(name, "default_filter_chain") {
            default_chain = Some(value);
        }
    }

    let chains = chains.into_iter().chain(default_chain);
    let filters = chains.flat_map(|chain| json::items_mut(chain, "filters"));
    filters.filter_map(manager_of).collect()
}

fn manager_of(filter: &mut Value) -> Option<&mut Value> {
    let is_manager = |message: &Value| json::field(message, "http_filters").is_some();
    // The second is that of a `TypedStruct`.
    let mut paths = [&["typed_config"][..], &["typed_config", "value"]].into_iter();

    let path = paths.find(|path| json::at(filter, path).is_some_and(is_manager))?;
    json::at_mut(filter, path)
}

/// Whether the part is the idempotency filter itself, and none of our others.
pub fn is_the_filter(part: &Part) -> bool {
    part.kind == PartKind::Filter && name_of(part) == OURS
}

pub fn is_execution_listener(listener: &Value) -> bool {
    json::text(listener, "name").starts_with(EXECUTION_LISTENER)
        && json::field(listener, "internal_listener").is_some()
}

/// Whether the part is a route table whose routes match by their IDs.
pub fn is_pinned(table: &Value) -> bool {
    let name = json::at(table, &note_path(TABLE_NAME));
    name.is_some_and(|name| name == Pinning::TABLE_NAME)
}

/// Whether there are execution listeners, and none chooses the route again. Only then does `protect`
/// give each detached route a breaker.
fn pins_detached_routes(parts: &[Part]) -> bool {
    let mut tables = parts
        .iter()
        .filter(|part| part.kind == PartKind::ExecutionRoutes)
        .peekable();
    tables.peek().is_some() && tables.all(|table| is_pinned(&table.value))
}

/// Writes into the metadata of a table or a route what the readers of Envoy's dump need to know.
pub fn note(message: &mut Value, name: &str, value: Value) {
    json::set(message, &note_path(name), value);
}

const fn note_path(name: &str) -> [&str; 4] {
    ["metadata", "filter_metadata", NAMESPACE, name]
}

/// The name that a filter has in the output.
fn name_of(filter: &Part) -> &str {
    let name = json::text(&filter.value, "name");
    name.split_once(COPY_SEPARATOR)
        .map_or(name, |(name, _)| name)
}

/// The idle timeout of an execution listener follows `execute_timeout`. In the routes, it can be
/// reloaded.
fn move_idle_timeout(manager: &mut Value, table: &mut Value) {
    if !is_pinned(table) {
        return;
    }
    let Some(timeout) = json::take(manager, IDLE_TIMEOUT) else {
        return;
    };

    for host in json::items_mut(table, "virtual_hosts") {
        for route in json::items_mut(host, "routes") {
            if let Some(action) = json::field_mut(route, "route")
                && json::field(action, "idle_timeout").is_none()
            {
                json::set(action, &["idle_timeout"], timeout.clone());
            }
        }
    }
    note(table, IDLE_TIMEOUT, timeout);
}

/// The notes of `protect` have digests, which each edit changes. So they go into the part that is
/// swapped last, and the store's cluster keeps only the store's settings.
fn move_notes(clusters: &mut [Value], parts: &mut [Part]) {
    let mut clusters = clusters.iter_mut();
    let notes = clusters.find_map(|cluster| json::at_mut(cluster, &NOTES_PATH));

    if let Some((notes, last)) = notes.zip(parts.last_mut()) {
        note(&mut last.value, NOTES, notes.clone());
        *notes = json!({ "settings": notes.get("settings") });
    }
}

fn complete_node(bootstrap: &mut Value) {
    for (name, _) in obstacles::NODE_FIELDS {
        let path = ["node", name];
        if json::at(bootstrap, &path).is_none_or(|value| value == "") {
            json::set(bootstrap, &path, OURS.into());
        }
    }
}
