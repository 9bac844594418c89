//! Writes every Envoy configuration of this project: the shipped files, what `idempotency envoy-snippet` prints, and the blocks
//! that tests run with. Each block is written down once, in `parts/`, with the comments that explain it to an operator who copies it.
//!
//! A file of parts is a list of named texts, each below a line `--- # NAME`. `{{NAME}}` stands for another part. Files are laid
//! over each other: a later part replaces an earlier one of the same name, and the part `file` is the whole.

pub mod address;
pub mod defaults;
pub mod fill;
pub mod recipe;

use std::collections::BTreeMap;

use recipe::Recipe;

/// Envoy's default for the timeout of a route.
pub const ROUTE_SECONDS: f64 = 15.0;

const BOOTSTRAP: &str = include_str!("../parts/bootstrap.yaml");
pub const LINK: &str = include_str!("../parts/link.yaml");
/// An HTTP gateway in the place of the link.
pub const GATEWAY: &str = include_str!("../parts/gateway.yaml");
/// The way that requests of detached rules take.
pub const EXECUTION: &str = include_str!("../parts/execution.yaml");
/// A route and a cluster for gRPC calls, beside those for other requests.
pub const GRPC: &str = include_str!("../parts/grpc.yaml");
/// The Lua filter right behind the Wasm module, without which it can't replay a gRPC call.
pub const LUA: &str = include_str!("../parts/lua.yaml");
/// A Redis Cluster at the end of the link.
pub const REDIS_CLUSTER: &str = include_str!("../shipped/redis-cluster.yaml");
/// The filter as a native module.
pub const NATIVE: &str = include_str!("../shipped/native.yaml");
/// What `idempotency envoy-snippet` prints.
pub const SNIPPET: &str = include_str!("../parts/snippet.yaml");
/// What it adds for the store service and the body reader.
pub const SNIPPET_ADDITIONS: &str = include_str!("../parts/snippet-additions.yaml");
/// What `idempotency run` gives to Envoy.
pub const RUN: &str = include_str!("../parts/run.yaml");
const LEAST_PRIVILEGE: &str = include_str!("../shipped/least-privilege.yaml");
const DETACHED: &str = include_str!("../shipped/detached.yaml");
const RECIPES: &str = include_str!("../parts/recipes.yaml");
const MESH: &str = include_str!("../parts/mesh.yaml");
const ISTIO_PLUGIN: &str = include_str!("../shipped/istio-plugin.yaml");
const ISTIO: &str = include_str!("../shipped/istio.yaml");
const ENVOY_GATEWAY: &str = include_str!("../shipped/envoy-gateway.yaml");

/// Each shipped file, and what is laid over the bootstrap for it.
const SHIPPED: &[(&str, &[&str])] = &[
    ("envoy/embedded.yaml", &[include_str!("../shipped/embedded.yaml")]),
    ("envoy/least-privilege.yaml", &[LEAST_PRIVILEGE]),
    ("envoy/native.yaml", &[NATIVE]),
    ("envoy/grpc.yaml", &[LUA, include_str!("../shipped/grpc.yaml")]),
    ("envoy/remote-code.yaml", &[include_str!("../shipped/remote-code.yaml")]),
    ("envoy/ecds.yaml", &[include_str!("../shipped/ecds.yaml")]),
    ("envoy/ecds/idempotency.yaml", &[include_str!("../shipped/ecds-filter.yaml")]),
    ("envoy/detached.yaml", &[EXECUTION, DETACHED]),
    ("envoy/detached-rds.yaml", &[EXECUTION, DETACHED, include_str!("../shipped/detached-rds.yaml")]),
    ("envoy/rds/routes.yaml", &[include_str!("../shipped/routes.yaml")]),
    ("envoy/redis.yaml", &[LINK, include_str!("../shipped/redis.yaml")]),
    ("envoy/redis-tls.yaml", &[LINK, include_str!("../shipped/redis-tls.yaml")]),
    ("envoy/redis-cluster.yaml", &[LINK, REDIS_CLUSTER]),
    ("envoy/istio/envoyfilter-embedded.yaml", &[ISTIO]),
    ("envoy/istio/envoyfilter-redis.yaml", &[ISTIO, LINK, include_str!("../shipped/istio-redis.yaml")]),
    ("envoy/istio/envoyfilter-native.yaml", &[NATIVE, ISTIO, include_str!("../shipped/istio-native.yaml")]),
    ("envoy/istio/wasmplugin.yaml", &[MESH, ISTIO_PLUGIN]),
    (
        "envoy/istio/trafficextension.yaml",
        &[MESH, ISTIO_PLUGIN, include_str!("../shipped/istio-extension.yaml")],
    ),
    ("envoy/envoy-gateway/embedded.yaml", &[MESH, ENVOY_GATEWAY]),
    (
        "envoy/envoy-gateway/native.yaml",
        &[MESH, ENVOY_GATEWAY, include_str!("../shipped/envoy-gateway-native.yaml")],
    ),
    (
        "envoy/envoy-gateway/redis.yaml",
        &[MESH, ENVOY_GATEWAY, LINK, include_str!("../shipped/envoy-gateway-redis.yaml")],
    ),
    (
        "envoy/envoy-gateway/backends.yaml",
        &[MESH, ENVOY_GATEWAY, include_str!("../shipped/envoy-gateway-backends.yaml")],
    ),
    ("deploy/helm/envoy-idempotency/files/grpc.lua", &[LUA, include_str!("../shipped/lua-source.yaml")]),
    ("deploy/envoy.yaml", &[LINK, include_str!("../shipped/compose.yaml")]),
];

/// Each shipped file of recipes, its own parts, and its rules.
const WITH_RECIPES: [(&str, &str, &[Recipe]); 2] = [
    ("envoy/recipes/webhooks.yaml", include_str!("../shipped/webhooks.yaml"), recipe::WEBHOOKS),
    ("envoy/recipes/apis.yaml", include_str!("../shipped/apis.yaml"), recipe::APIS),
];

/// The path and the text of each shipped file.
///
/// # Errors
/// If a recipe is not YAML.
pub fn shipped() -> Result<Vec<(&'static str, String)>, saphyr::ScanError> {
    let mut files: Vec<_> = SHIPPED.iter().map(|(path, files)| (*path, Parts::new(files))).collect();
    for (path, own, recipes) in WITH_RECIPES {
        let rules = recipe::rules_as_json(recipes)?;
        let is_detached = rules.contains(r#""execution": "detached""#);
        let mut parts =
            Parts::new(if is_detached { &[EXECUTION, DETACHED] } else { &[] }).with(RECIPES).with(own);
        parts.set("rules", rules).set("allowances", recipe::allowances(recipes));
        files.push((path, parts));
    }
    Ok(files.into_iter().map(|(path, parts)| (path, parts.text("file") + "\n")).collect())
}

/// The functions that the module needs where Envoy restricts them.
pub fn capabilities() -> impl Iterator<Item = &'static str> {
    let (_, listed) = LEAST_PRIVILEGE.split_once("allowed_capabilities: {").unwrap_or_default();
    listed.split(": {}").filter_map(|entry| entry.split_whitespace().last()).filter(|name| name.contains('_'))
}

/// That Lua filter, as an item of `http_filters` without its dash.
#[must_use]
pub fn lua_filter() -> String {
    Parts::new(&[LUA]).text("lua_filter")
}

/// Named texts, out of which a configuration is put together.
#[derive(Debug, Clone)]
pub struct Parts {
    templates: BTreeMap<&'static str, &'static str>,
    values: BTreeMap<&'static str, String>,
}

impl Parts {
    /// The bootstrap with these files of parts laid over it.
    #[must_use]
    pub fn new(files: &[&'static str]) -> Self {
        let parts = Self { templates: BTreeMap::new(), values: BTreeMap::new() };
        parts.with(BOOTSTRAP).with_all(files)
    }

    /// Lays another file over them.
    #[must_use]
    pub fn with(mut self, file: &'static str) -> Self {
        let parts = file.split("--- # ").skip(1);
        self.templates.extend(parts.filter_map(|part| part.split_once('\n')));
        self
    }

    fn with_all(self, files: &[&'static str]) -> Self {
        files.iter().fold(self, |parts, file| parts.with(file))
    }

    /// Puts a text in the place of a part, as it is: nothing in it stands for another part.
    pub fn set(&mut self, name: &'static str, text: impl Into<String>) -> &mut Self {
        self.values.insert(name, text.into());
        self
    }

    /// Puts the part `chosen`, with the texts that are set so far, in the place of the part `name`.
    pub fn choose(&mut self, name: &'static str, chosen: &str) -> &mut Self {
        self.set(name, self.text(chosen))
    }

    /// The part with all others in their places, indented as its place is. A line whose part is empty falls away.
    #[must_use]
    pub fn text(&self, name: &str) -> String {
        if let Some(value) = self.values.get(name) {
            return value.trim_end().to_owned();
        }
        let Some(template) = self.templates.get(name) else { return format!("{{{{{name}}}}}") };
        let mut text = String::new();
        for line in template.trim_end().lines() {
            let filled = self.fill(line);
            let is_left_empty = line.contains("{{") && filled.trim_matches([' ', '-']).is_empty();
            // One blank line is left where a part fell away between two.
            let is_second_blank = line.is_empty() && (text.is_empty() || text.ends_with("\n\n"));
            if !is_left_empty && !is_second_blank {
                text.push_str(&filled);
                text.push('\n');
            }
        }
        text.truncate(text.trim_end().len());
        text
    }

    fn fill(&self, line: &str) -> String {
        let Some((before, (name, after))) =
            line.split_once("{{").and_then(|(before, rest)| Some((before, rest.split_once("}}")?)))
        else {
            return line.to_owned();
        };
        let mut filled = before.to_owned();
        for (number, line) in self.text(name).lines().enumerate() {
            if number > 0 {
                filled.push('\n');
                filled.extend(std::iter::repeat_n(' ', if line.is_empty() { 0 } else { before.len() }));
            }
            filled.push_str(line);
        }
        filled + &self.fill(after)
    }
}
