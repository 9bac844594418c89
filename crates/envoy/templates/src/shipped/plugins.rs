//! The plugin configurations of the shipped files.

use askama::Template;
use saphyr::ScanError;

use crate::blocks::{Link, Nodes, Platform, Plugin, Socket, Topology};
use crate::defaults::{RATE, RECORD_TTL, Size};
use crate::recipe::{self, Recipe};
use crate::starter::{Caller, Memory, Preamble, Starter};

/// The `store` of a configuration in JSON.
#[derive(Template)]
#[template(path = "shipped/plugin/store.json", escape = "none")]
pub enum JsonStore {
    Embedded(Size),
    /// One Redis, behind the link of this name.
    Link(String),
    RedisCluster,
    /// A Redis to which the native module connects itself.
    Url,
}

impl JsonStore {
    pub const EMBEDDED: Self = Self::Embedded(Size {
        max_records: 1 << 17,
        max_bytes: 128 << 20,
    });

    pub const fn keeps_labels(&self) -> bool {
        !matches!(self, Self::Embedded(_))
    }

    /// The embedded store of `init`.
    pub fn for_payments() -> Self {
        Self::Embedded(Size::sustaining(RATE, RECORD_TTL))
    }
}

/// The configuration of most bootstraps.
#[derive(Template)]
#[template(path = "shipped/plugin/payments.json", escape = "none")]
struct Payments {
    store: JsonStore,
    has_inline_rule: bool,
}

#[derive(Template)]
#[template(path = "shipped/plugin/payments-notes.yaml", escape = "none")]
struct PaymentsNotes {
    is_embedded: bool,
    has_inline_rule: bool,
}

pub fn payments(store: JsonStore) -> Plugin {
    Payments {
        store,
        has_inline_rule: false,
    }
    .plugin()
}

/// The payments configuration with a second, inline rule.
pub fn payments_and_streams() -> Plugin {
    Payments {
        store: JsonStore::for_payments(),
        has_inline_rule: true,
    }
    .plugin()
}

impl Payments {
    fn plugin(&self) -> Plugin {
        let notes = PaymentsNotes {
            is_embedded: matches!(self.store, JsonStore::Embedded(_)),
            has_inline_rule: self.has_inline_rule,
        };
        Plugin::new(&self.to_string()).with_notes(&notes.to_string())
    }
}

/// What `init --scope header:x-account-id --path /payments` writes.
pub fn first_story() -> Result<Plugin, ScanError> {
    let head = Preamble {
        memory: Some(Memory::plain(Size::sustaining(RATE, RECORD_TTL))),
        ..Preamble::default()
    };
    from_yaml(&as_from_init(head, None))
}

/// The same with `--on-abandoned takeover`, in the Redis behind `link`, and with a lease for whose
/// end a visitor can wait.
pub fn first_crash(link: &str) -> Result<Plugin, ScanError> {
    let yaml = as_from_init(Preamble::default(), Some("takeover"));
    let more = format!(
        "\nstore: {{ redis: {{ cluster: {link}, format: compact, timeout: 1s }} }}\ndefaults:\n  lock_ttl: 4s\n"
    );
    from_yaml(&yaml.replacen("\ndefaults:\n", &more, 1))
}

fn as_from_init(head: Preamble, on_abandoned: Option<&'static str>) -> String {
    let scope = Caller::Header("x-account-id".to_owned());
    let paths = ["/payments".to_owned()];

    let mut starter = Starter::new(head, &scope, &paths);
    starter.on_abandoned = on_abandoned.unwrap_or(starter.on_abandoned);
    starter.to_string()
}

fn from_yaml(yaml: &str) -> Result<Plugin, ScanError> {
    Ok(Plugin::new(&recipe::settings_as_json(yaml)?))
}

#[derive(Template)]
#[template(path = "shipped/plugin/grpc.json", escape = "none")]
struct Grpc {
    store: JsonStore,
}

pub fn grpc() -> Plugin {
    let json = Grpc {
        store: JsonStore::for_payments(),
    };
    let notes = concat!(
        include_str!("../../templates/shipped/plugin/for-payments-notes.yaml"),
        include_str!("../../templates/shipped/plugin/grpc-notes.yaml")
    );

    Plugin::new(&json.to_string()).with_notes(notes)
}

#[derive(Template)]
#[template(path = "shipped/plugin/istio.json", escape = "none")]
struct Istio {
    store: JsonStore,
}

pub fn istio(store: JsonStore) -> Plugin {
    let notes = include_str!("../../templates/shipped/plugin/istio-notes.yaml");
    Plugin::new(&Istio { store }.to_string()).with_notes(notes)
}

/// A configuration whose rules are those of `recipes/`.
#[derive(Template)]
#[template(path = "shipped/plugin/recipes.json", escape = "none")]
pub struct Recipes {
    store: JsonStore,
    pub is_detached: bool,
    rules: String,
    notes: RecipesNotes,
}

#[derive(Template)]
#[template(path = "shipped/plugin/recipes-notes.yaml", escape = "none")]
struct RecipesNotes {
    allowances: String,
}

impl Recipes {
    pub fn new(store: JsonStore, recipes: &[Recipe]) -> Result<Self, ScanError> {
        let rules = recipe::rules_as_json(recipes)?;
        let is_detached = rules.contains(r#""execution": "detached""#);
        Ok(Self {
            store,
            is_detached,
            rules,
            notes: RecipesNotes {
                allowances: recipe::allowances(recipes),
            },
        })
    }

    pub fn plugin(&self) -> Plugin {
        Plugin::new(&self.to_string()).with_notes(&self.notes.to_string())
    }
}

/// The configuration of the mesh resources that take it as YAML.
#[derive(Template)]
#[template(path = "shipped/plugin/mesh.yaml", escape = "none")]
pub struct MeshPlugin {
    pub store: MeshStore,
    /// Whether the rule lists its hosts, because the filter sees those of other routes, too.
    pub names_hosts: bool,
}

pub enum MeshStore {
    Embedded,
    Link(Box<Link>),
    /// An HTTP gateway in front of Redis, as a backend of Envoy Gateway.
    Webdis,
    /// A Redis to which the native module connects itself.
    Url,
}

impl MeshStore {
    pub const fn keeps_labels(&self) -> bool {
        !matches!(self, Self::Embedded)
    }

    /// Whether Envoy Gateway has what this store needs before its version 1.9.
    pub const fn works_before_1_9(&self) -> bool {
        matches!(self, Self::Embedded | Self::Link(_))
    }
}

/// The link to a Redis in the same Kubernetes cluster.
pub fn mesh_link(platform: Platform) -> Link {
    let redis = Socket::new("redis.idempotency.svc.cluster.local", 6379);
    Link::new(platform, Topology::Single, Nodes::new([redis]))
}
