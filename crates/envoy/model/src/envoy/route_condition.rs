//! The `match` of a route.

use envoy_yaml::Node;
use idempotency::config::camel_case;
use regex_syntax::escape;

use super::matcher::StringMatcher;
use super::typed_config;

const QUERY: &str = "query_parameters";
/// What a route can ask for besides the path, headers and gRPC.
const OTHER_CONDITIONS: [&str; 6] = [
    QUERY,
    "runtime_fraction",
    "tls_context",
    "dynamic_metadata",
    "filter_state",
    "cookies",
];

view! {
    /// Envoy's `RouteMatch`.
    RouteCondition
}

view! {
    /// Envoy's `HeaderMatcher`.
    HeaderCondition
}

impl<'m> RouteCondition<'m> {
    /// The fields that test the path.
    pub const PATH_FIELDS: [&'static str; 7] = [
        "prefix",
        "path",
        "path_separated_prefix",
        "safe_regex",
        "path_match_policy",
        "connect_matcher",
        "case_sensitive",
    ];

    pub const fn node(self) -> &'m Node {
        self.0
    }

    /// The values of the `PATH_FIELDS`, in a form that can be compared.
    pub fn path_as_json(self) -> serde_json::Value {
        Self::PATH_FIELDS
            .iter()
            .map(|name| self.0.get(name).map(Node::to_json))
            .collect()
    }

    pub(crate) fn exact_path(self) -> Option<&'m str> {
        self.0.text_field("path")
    }

    pub fn prefix(self) -> Option<&'m str> {
        self.0.text_field("prefix")
    }

    /// A prefix of whole segments.
    pub(crate) fn segment_prefix(self) -> Option<&'m str> {
        self.0.text_field("path_separated_prefix")
    }

    pub fn regex(self) -> Option<&'m str> {
        self.0.at(&["safe_regex", "regex"])?.text()
    }

    /// A URI template such as `/orders/{id}/{file=**}`.
    pub fn path_template(self) -> Option<&'m str> {
        let (_, config) = typed_config(self.0.get("path_match_policy")?)?;
        config.text_field("path_template")
    }

    /// Whether `case_sensitive` is false. Absent or null, it is true.
    pub(crate) fn ignores_case(self) -> bool {
        self.0
            .get("case_sensitive")
            .is_some_and(|flag| !flag.is_true() && !flag.is_null())
    }

    pub(crate) fn takes_only_connect(self) -> bool {
        self.0.get("connect_matcher").is_some()
    }

    pub fn takes_only_grpc(self) -> bool {
        self.0.get("grpc").is_some()
    }

    pub fn headers(self) -> impl Iterator<Item = HeaderCondition<'m>> {
        self.0.list("headers").iter().map(HeaderCondition)
    }

    pub fn tests_query(self) -> bool {
        !self.0.list(QUERY).is_empty()
    }

    /// Whether it asks for more than the path, headers and gRPC.
    pub(crate) fn has_other_conditions(self) -> bool {
        OTHER_CONDITIONS
            .iter()
            .any(|name| self.0.get(name).is_some())
    }

    /// Whether it asks for nothing but the method.
    pub fn takes_every_path(self) -> bool {
        matches!(self.prefix(), Some("" | "/"))
            && self
                .without_methods()
                .as_object()
                .is_some_and(|fields| fields.len() == 1)
    }

    /// Returns the `match` as JSON without its conditions on `:method`, so that two routes can be
    /// compared. The names of its own fields are normalized to camel case.
    pub fn without_methods(self) -> serde_json::Value {
        self.without_methods_assuming(None)
    }

    /// Also leaves out the condition that a request has the header `assumed`.
    pub(crate) fn without_methods_assuming(self, assumed: Option<&str>) -> serde_json::Value {
        let mut fields = serde_json::Map::new();
        for (name, value) in self.0.members() {
            if name != "headers" {
                fields.insert(camel_case(name), value.to_json());
            }
        }

        let other_headers: Vec<_> = self
            .headers()
            .filter(|header| header.name() != ":method")
            .map(|header| header.0.to_json())
            .filter(|header| {
                *header != serde_json::json!({ "name": assumed, "present_match": true })
            })
            .collect();
        if !other_headers.is_empty() {
            fields.insert("headers".to_owned(), other_headers.into());
        }

        fields.into()
    }

    pub fn to_json(self) -> serde_json::Value {
        self.0.to_json()
    }
}

impl<'m> HeaderCondition<'m> {
    pub fn name(self) -> &'m str {
        self.0.text_field("name").unwrap_or_default()
    }

    /// Whether both conditions are written alike.
    pub(crate) fn is_same(self, other: Self) -> bool {
        self.0.to_json() == other.0.to_json()
    }

    pub(crate) fn is_inverted(self) -> bool {
        self.0.flag("invert_match")
    }

    pub(crate) fn exact_value(self) -> Option<&'m str> {
        self.string_match()
            .and_then(StringMatcher::exact)
            .or_else(|| self.legacy_exact())
    }

    /// Translates the condition into a regex for the header's value, ignoring `invert_match`.
    /// Returns `None` for a kind of condition that isn't read.
    pub(crate) fn to_regex(self) -> Option<String> {
        if let Some(regex) = self.string_match().and_then(StringMatcher::to_regex) {
            return Some(regex);
        }
        if let Some(exact) = self.legacy_exact() {
            return Some(escape(exact));
        }

        let legacy_regex = self.0.at(&["safe_regex_match", "regex"])?;
        legacy_regex.text().map(str::to_owned)
    }

    fn string_match(self) -> Option<StringMatcher<'m>> {
        self.0.get("string_match").map(StringMatcher::from)
    }

    fn legacy_exact(self) -> Option<&'m str> {
        self.0.text_field("exact_match")
    }
}
