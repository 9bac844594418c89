//! Reads `edits.yaml`, whose patches change a team's bootstrap or rules, and applies an edit to the
//! files of `shop.yaml`.

use serde::Deserialize;
use serde_json::{Value, json};
use testkit::deep_merge;
use testkit::files::read;
use testkit::merge::parse_yaml;
use testkit::shipped::manager;

use super::super::protected::first_host;
use super::servers::Servers;

/// The key of the tests' token, as a JWK.
const KEY: &str =
    r#"{"kty": "oct", "alg": "HS256", "k": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY"}"#;
/// A second key, for an edit that rotates them.
const NEXT_KEY: &str =
    r#"{"kty": "oct", "alg": "HS256", "k": "ZmVkY2JhOTg3NjU0MzIxMGZlZGNiYTk4NzY1NDMyMTA"}"#;

/// How Envoy finds out who pays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Authentication {
    /// `jwt_authn` puts a claim into the scope's header.
    Jwt,
    /// The scope is a claim that `jwt_authn` has verified.
    Claim,
    /// A server of `ext_authz` sets the scope's header, over HTTP or gRPC.
    Http,
    Grpc,
}

/// The default changes nothing.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Edit {
    pub name: String,
    /// By default, `jwt` and `grpc`.
    behind: Option<Vec<Authentication>>,
    /// Whether the files alone prove that a payment runs again, so that the comparison must give an
    /// error.
    pub is_shown: bool,
    /// The payment's path, if it is not `/payments`.
    pub path: Option<String>,
    /// More flags of `envoy-snippet`.
    pub flags: String,
    /// What the running files have in place of this edit, if they differ from `shop.yaml`.
    pub before: Option<Box<Self>>,

    // Merge patches. `jwt`, `http` and `grpc` are for the authentication of that kind.
    listener: Option<Value>,
    chain: Option<Value>,
    manager: Option<Value>,
    host: Option<Value>,
    jwt: Option<Value>,
    http: Option<Value>,
    grpc: Option<Value>,
    rules: Option<Value>,

    // New entries of lists.
    network_filter: Option<Value>,
    first_filter: Option<Value>,
    /// It follows the authentication.
    last_filter: Option<Value>,
    /// The header that a `header_mutation` behind the authentication overwrites.
    sets: Option<Value>,
    route: Option<Value>,
    last_rule: Option<Value>,

    /// Whether the authorizer's cluster leads to a server that names accounts differently.
    has_next_authorizer: bool,
}

/// What a team keeps in its repository.
pub struct Files {
    pub envoy: Value,
    pub rules: Value,
}

impl Edit {
    pub fn all(servers: &Servers) -> Vec<Self> {
        serde_json::from_value(parse("edits.yaml", servers)).unwrap()
    }

    pub fn is_behind(&self, authentication: Authentication) -> bool {
        match &self.behind {
            Some(listed) => listed.contains(&authentication),
            None => matches!(authentication, Authentication::Jwt | Authentication::Grpc),
        }
    }

    /// An edit of the filter chain is taken for one that adds TLS.
    pub const fn has_tls(&self) -> bool {
        self.chain.is_some()
    }

    /// Returns the shop's files with this kind of authentication, and with the edit applied.
    pub fn files(&self, authentication: Authentication, servers: &Servers) -> Files {
        let mut shop = parse("shop.yaml", servers);

        let (kind, patch) = match authentication {
            Authentication::Jwt | Authentication::Claim => ("jwt", &self.jwt),
            Authentication::Http => ("http", &self.http),
            Authentication::Grpc => ("grpc", &self.grpc),
        };
        let mut settings = shop["authentication"][kind].take();
        merge(&mut settings, patch.as_ref());

        let mut envoy = shop["envoy"].take();
        self.add_filters(&mut envoy, settings);
        self.edit_listener(&mut envoy);
        envoy["static_resources"]["clusters"] =
            servers.clusters_of(&envoy, authentication, self.has_next_authorizer);

        let mut rules = shop["rules"].take();
        if authentication == Authentication::Claim {
            rules["defaults"]["scope"] = json!([{ "jwt_claim": "sub", "metadata_key": "jwt" }]);
        }
        merge(&mut rules, self.rules.as_ref());
        let list = rules["rules"].as_array_mut().unwrap();
        list.extend(self.last_rule.clone());

        Files { envoy, rules }
    }

    fn add_filters(&self, envoy: &mut Value, authentication: Value) {
        let mut filters = Vec::from_iter(self.first_filter.clone());
        filters.push(json!({ "name": "auth", "typed_config": authentication }));
        filters.extend(self.last_filter.clone());
        filters.extend(self.sets.as_ref().map(overwriting_filter));

        prepend(&mut manager(envoy, 0)["http_filters"], filters);
    }

    fn edit_listener(&self, envoy: &mut Value) {
        merge(manager(envoy, 0), self.manager.as_ref());
        merge(first_host(envoy, 0), self.host.as_ref());
        prepend(&mut first_host(envoy, 0)["routes"], self.route.clone());

        let listener = &mut envoy["static_resources"]["listeners"][0];
        merge(listener, self.listener.as_ref());

        let chain = &mut listener["filter_chains"][0];
        merge(chain, self.chain.as_ref());
        prepend(&mut chain["filters"], self.network_filter.clone());
    }
}

fn overwriting_filter(header: &Value) -> Value {
    let append = json!({ "header": header, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD" });

    json!({ "name": "sets", "typed_config": {
        "@type": "type.googleapis.com/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
        "mutations": { "request_mutations": [{ "append": append }] },
    } })
}

fn merge(settings: &mut Value, patch: Option<&Value>) {
    if let Some(patch) = patch {
        deep_merge(settings, patch);
    }
}

fn prepend(list: &mut Value, entries: impl IntoIterator<Item = Value>) {
    list.as_array_mut().unwrap().splice(0..0, entries);
}

/// Parses one of the two files, with its variables filled in.
fn parse(file: &str, servers: &Servers) -> Value {
    let variables = [
        ("$HTTP", "$EXTENSIONS.filters.http"),
        ("$NETWORK", "$EXTENSIONS.filters.network"),
        ("$EXTENSIONS", "type.googleapis.com/envoy.extensions"),
        ("$CONFIG", "type.googleapis.com/envoy.config"),
        ("$KEYS", &format!(r#"'{{"keys": [{KEY}]}}'"#)),
        (
            "$MORE_KEYS",
            &format!(r#"'{{"keys": [{NEXT_KEY}, {KEY}]}}'"#),
        ),
        ("$CERTIFICATE", &servers.tls.certificate()),
        ("$PRIVATE_KEY", &servers.tls.key()),
    ];

    let mut text = read(format!("crates/cli/tests/configuration/into/edits/{file}"));
    for (name, value) in variables {
        text = text.replace(name, value);
    }
    parse_yaml(&text)
}
