//! The `match` of a route.

use idempotency::config::camel_case;
use idempotency_manifest::Node;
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
    pub fn exact_path(self) -> Option<&'m str> {
        self.0.text_field("path")
    }

    pub fn prefix(self) -> Option<&'m str> {
        self.0.text_field("prefix")
    }

    /// A prefix of whole segments.
    pub fn segment_prefix(self) -> Option<&'m str> {
        self.0.text_field("path_separated_prefix")
    }

    pub fn regex(self) -> Option<&'m str> {
        self.0.at(&["safe_regex", "regex"])?.text()
    }

    /// A URI template such as `/orders/{id}/{file=**}`.
    pub fn path_template(self) -> Option<&'m str> {
        typed_config(self.0.get("path_match_policy")?)?
            .1
            .text_field("path_template")
    }

    pub fn ignores_case(self) -> bool {
        self.0
            .get("case_sensitive")
            .is_some_and(|it| !it.is_true() && !it.is_null())
    }

    pub fn takes_only_connect(self) -> bool {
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
    pub fn has_other_conditions(self) -> bool {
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
                .is_some_and(|it| it.len() == 1)
    }

    /// All but its conditions on the method, in a form that can be compared.
    pub fn without_methods(self) -> serde_json::Value {
        let others = self.headers().filter(|header| header.name() != ":method");
        let others: Vec<_> = others.map(|header| header.0.to_json()).collect();
        let members = self
            .0
            .members()
            .iter()
            .filter(|(name, _)| name != "headers");
        let members = members.map(|(name, member)| (camel_case(name), member.to_json()));
        members
            .chain((!others.is_empty()).then(|| ("headers".to_owned(), others.into())))
            .collect()
    }

    pub fn to_json(self) -> serde_json::Value {
        self.0.to_json()
    }
}

impl<'m> HeaderCondition<'m> {
    pub fn name(self) -> &'m str {
        self.0.text_field("name").unwrap_or_default()
    }

    pub fn is_inverted(self) -> bool {
        self.0.flag("invert_match")
    }

    pub fn exact_value(self) -> Option<&'m str> {
        self.string_match()
            .and_then(StringMatcher::exact)
            .or_else(|| self.legacy_exact())
    }

    /// The values that it takes unless it is inverted.
    pub fn to_regex(self) -> Option<String> {
        (self.string_match().and_then(StringMatcher::to_regex))
            .or_else(|| self.legacy_exact().map(escape))
            .or_else(|| {
                self.0
                    .at(&["safe_regex_match", "regex"])
                    .and_then(Node::text)
                    .map(str::to_owned)
            })
    }

    fn string_match(self) -> Option<StringMatcher<'m>> {
        self.0.get("string_match").map(StringMatcher::from)
    }

    fn legacy_exact(self) -> Option<&'m str> {
        self.0.text_field("exact_match")
    }
}
