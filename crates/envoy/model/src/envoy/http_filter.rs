//! An HTTP filter of a connection manager or a cluster.

use envoy_yaml::{Node, Span};

use super::matcher::Matcher;
use super::route::{Levels, RouteLevel, RouteTable};
use super::{Field, VERDICT, enabled_settings, find_all, members, text_with_span, typed_config};

/// The configuration types of filters that can change the route without a setting that says so.
const REROUTING: [&str; 9] = [
    ".Lua",
    ".Wasm",
    ".ExternalProcessor",
    ".DynamicModuleFilter",
    ".GrpcJsonTranscoder",
    ".golang.v3alpha.Config",
    ".IPTagging",
    ".JsonToMetadata",
    ".grpc_http1_reverse_bridge.v3.FilterConfig",
];
const RATE_LIMITS: [&str; 3] = ["RateLimit", "LocalRateLimit", "RateLimitQuotaFilterConfig"];
const AUTH_FILTERS: [&str; 9] = [
    "JwtAuthentication",
    "ExtAuthz",
    "ExtAuthzPerRoute",
    "RBAC",
    "OAuth2",
    "BasicAuth",
    "ApiKeyAuth",
    "CsrfPolicy",
    "GcpAuthnFilterConfig",
];
const DISCOVERY: &str = "config_discovery";
const DISABLED: &str = "disabled";
const UPSTREAM_FILTERS: &str = "upstream_http_filters";
const PROVIDERS: &str = "providers";

view! {
    /// An entry of `http_filters`.
    HttpFilter
}

view! {
    /// A header that `header_mutation` adds.
    AddedHeader
}

impl<'m> HttpFilter<'m> {
    pub(super) fn list(parent: &'m Node) -> Vec<Self> {
        parent.list("http_filters").iter().map(Self).collect()
    }

    pub const fn node(self) -> &'m Node {
        self.0
    }

    pub fn name(self) -> Option<&'m str> {
        self.0.text_field("name")
    }

    /// The last segment of its configuration's type, such as `Router`, or else its name.
    pub fn kind(self) -> &'m str {
        typed_config(self.0)
            .map(|(kind, _)| kind)
            .or_else(|| self.name())
            .unwrap_or_default()
    }

    /// Whether its type, or else its name, is that of one of Envoy's extensions, such as
    /// `grpc_web`.
    pub fn is_extension(self, extension: &str) -> bool {
        let kind = self
            .raw_config()
            .and_then(|config| config.text_field("@type"))
            .or(self.name());
        kind.is_some_and(|kind| kind.contains(&format!("filters.http.{extension}")))
    }

    /// Whether it is or wraps a filter whose type ends with `suffix`.
    pub fn contains_type(self, suffix: &str) -> bool {
        self.0.any(&|node| node.has_type(suffix))
    }

    /// Whether any of its values contains the text.
    pub fn mentions(self, text: &str) -> bool {
        self.0
            .any(&|node| node.text().is_some_and(|value| value.contains(text)))
    }

    pub fn is_router(self) -> bool {
        ["Router", "envoy.filters.http.router"].contains(&self.kind())
    }

    pub fn is_transcoder(self) -> bool {
        self.package() == Some("grpc_json_transcoder")
    }

    pub fn is_rate_limit(self) -> bool {
        RATE_LIMITS.contains(&self.kind())
    }

    /// Whether it is one of Envoy's filters for authentication or authorization.
    pub fn authenticates(self) -> bool {
        AUTH_FILTERS.contains(&self.kind())
    }

    /// Whether both filters have the same configuration, whatever their names are.
    pub fn has_config_of(self, other: Self) -> bool {
        let config = |filter: Self| filter.raw_config().unwrap_or(filter.0).to_json();
        config(self) == config(other)
    }

    /// Whether it is the filter by which `run` tells its routes, in filter state, that the
    /// idempotency filter has let a request pass.
    pub(crate) fn writes_verdict(self) -> bool {
        self.filter_state_formats(VERDICT).next().is_some()
    }

    /// Whether a router adds no `x-envoy-*` headers.
    pub fn suppresses_envoy_headers(self) -> bool {
        self.setting(&["suppress_envoy_headers"])
            .is_some_and(Node::is_true)
    }

    /// Whether a transcoder takes JSON calls at the paths of the gRPC methods.
    pub fn maps_method_paths(self) -> bool {
        self.setting(&["auto_mapping"]).is_some_and(Node::is_true)
    }

    /// Whether a transcoder leaves a request on its route, although it changes the path.
    pub fn keeps_incoming_route(self) -> bool {
        self.setting(&["match_incoming_request_route"])
            .is_some_and(Node::is_true)
    }

    /// Whether it is a Lua filter whose changes of headers don't make Envoy choose the route again.
    pub(crate) fn is_lua_that_keeps_route(self) -> bool {
        let clears = self.without_matcher().setting(&["clear_route_cache"]);

        self.contains_type(".Lua") && clears.is_some_and(|clears| !clears.is_true())
    }

    pub(crate) fn clears_route_cache(self) -> bool {
        self.0.any(&|node| node.flag("clear_route_cache"))
    }

    /// Whether Envoy gets its configuration later, by ECDS.
    pub fn is_discovered(self) -> bool {
        self.0.get(DISCOVERY).is_some()
    }

    pub fn is_disabled_by_default(self) -> Field<bool> {
        Field::new(self.0, &[DISABLED]).flag()
    }

    /// What a route, its virtual host or its table sets for this filter.
    pub fn route_setting<'r>(self, levels: &Levels<'r>) -> Option<&'r Node> {
        let name = self.name()?;
        levels
            .iter()
            .find_map(|level| RouteLevel::from(*level).filter_setting(name))
    }

    /// Collects what a route, virtual host or table sets for this filter: its
    /// `typed_per_filter_config` entry, and `rate_limits` for a rate limit filter.
    pub(crate) fn settings_in(self, level: RouteLevel<'_>) -> Vec<&Node> {
        let mut settings = Vec::new();

        if let Some(name) = self.name() {
            settings.extend(level.filter_setting(name));
        }
        if self.is_rate_limit() {
            settings.extend(level.rate_limits());
        }

        settings
    }

    /// The filter's entry, and all that any part of the table sets for it.
    pub fn all_settings(self, table: Option<RouteTable<'m>>) -> Vec<&'m Node> {
        let mut settings = find_all(table.map(RouteTable::node), |level| {
            RouteLevel::from(level).filter_setting(self.name()?)
        });

        settings.push(self.0);
        settings
    }

    /// Whether a route, or anything in it, has a setting for this filter.
    pub fn has_setting_below(self, part: &Node) -> bool {
        self.name().is_some_and(|name| {
            part.any(&|node| RouteLevel::from(node).filter_setting(name).is_some())
        })
    }

    /// Whether the filter runs on a route. Any setting of a route enables a filter that is disabled
    /// by default.
    pub fn is_enabled(self, levels: &Levels<'_>) -> bool {
        !self.route_setting(levels).unwrap_or(self.0).flag(DISABLED)
    }

    /// Whether the filter may change a request's route. One that is discovered later may be of any
    /// kind.
    pub fn may_reroute(self) -> bool {
        // The router's own filters run after the route is final.
        if self.is_router() || self.belongs_to_retry_guard() || self.is_of_tracing() {
            return false;
        }

        self.0.any(&|node| {
            node.flag("clear_route_cache")
                || node.get(DISCOVERY).is_some()
                || REROUTING.iter().any(|kind| node.has_type(kind))
        })
    }

    /// The matcher of an `ExtensionWithMatcher`.
    pub fn matcher(self) -> Option<Matcher<'m>> {
        Matcher::from_extension(self.config()?)
    }

    /// The router's own filters, of which the codec is the last.
    pub fn upstream_filters(self) -> Vec<Self> {
        let filters = self
            .config()
            .map(|router| router.list(UPSTREAM_FILTERS))
            .unwrap_or_default();

        filters.iter().map(Self).collect()
    }

    /// The router's own filters without the codec and the retry guard.
    pub fn upstream_filters_of_user(self) -> Vec<Self> {
        let mut filters = self.upstream_filters();
        filters.retain(|filter| {
            !filter.belongs_to_retry_guard() && !filter.is_extension("upstream_codec")
        });
        filters
    }

    /// The setting that has the router's own filters, and its line.
    pub fn upstream_filters_setting(self) -> Vec<(&'static str, Span)> {
        self.config()
            .map(|router| enabled_settings(router, &[UPSTREAM_FILTERS]))
            .unwrap_or_default()
    }

    /// Whether it has the providers of `jwt_authn`.
    pub fn has_jwt_providers(self) -> bool {
        self.raw_config()
            .is_some_and(|config| config.get(PROVIDERS).is_some())
    }

    /// The metadata keys under which `jwt_authn` puts verified claims.
    pub fn jwt_payload_keys(self) -> impl Iterator<Item = &'m str> {
        self.jwt_providers()
            .filter_map(|(_, provider)| provider.text_field("payload_in_metadata"))
    }

    /// The issuers of `jwt_authn`, by their names.
    pub fn jwt_providers(self) -> impl Iterator<Item = &'m (String, Node)> {
        members(self.setting(&[PROVIDERS])).iter()
    }

    /// The headers from which `jwt_authn` or `api_key_auth` is set to read a credential.
    pub fn credential_headers(self) -> impl Iterator<Item = &'m str> {
        let filter = self.without_matcher();
        let of_tokens = filter
            .jwt_providers()
            .flat_map(|(_, provider)| provider.list("from_headers"))
            .filter_map(|source| source.text_field("name"));
        let key_sources = filter
            .config()
            .into_iter()
            .flat_map(|config| config.list("key_sources"));

        of_tokens.chain(key_sources.filter_map(|source| source.text_field("header")))
    }

    /// The formats that `set_filter_state` writes under a key.
    pub fn filter_state_formats(self, key: &str) -> impl Iterator<Item = &'m str> {
        let states = self
            .raw_config()
            .into_iter()
            .flat_map(|config| config.list("on_request_headers"));
        states
            .filter(move |state| state.text_field("object_key") == Some(key))
            .filter_map(|state| {
                state
                    .at(&["format_string", "text_format_source", "inline_string"])?
                    .text()
            })
    }

    pub fn is_header_mutation(self) -> bool {
        self.kind() == "HeaderMutation"
    }

    pub fn removed_request_headers(self) -> impl Iterator<Item = &'m str> {
        self.mutations("request_mutations")
            .filter_map(|mutation| mutation.text_field("remove"))
    }

    pub(crate) fn added_request_headers(self) -> impl Iterator<Item = AddedHeader<'m>> {
        self.mutations("request_mutations")
            .filter_map(|mutation| mutation.get("append"))
            .map(AddedHeader)
    }

    pub fn added_response_headers(self) -> impl Iterator<Item = AddedHeader<'m>> {
        self.mutations("response_mutations")
            .filter_map(|mutation| mutation.get("append"))
            .map(AddedHeader)
    }

    fn mutations(self, list: &'static str) -> impl Iterator<Item = &'m Node> {
        self.config()
            .into_iter()
            .flat_map(move |config| config.list_at(&["mutations", list]))
    }

    /// A Wasm module that is written into the configuration, in base64.
    pub fn inline_wasm(self) -> Field<Option<&'m str>> {
        let path = [
            "typed_config",
            "config",
            "vm_config",
            "code",
            "local",
            "inline_bytes",
        ];
        Field::new(self.0, &path).read(Node::text)
    }

    /// Whether it has Lua code that is in a file, or encoded.
    pub fn has_unreadable_lua(self) -> bool {
        self.0.any(&|node| {
            node.has_type(".Lua")
                && node.any(&|source| {
                    source.get("filename").is_some() || source.get("inline_bytes").is_some()
                })
        })
    }

    /// The filter inside an `ExtensionWithMatcher`, or else this one.
    pub fn without_matcher(self) -> Self {
        self.setting(&["extension_config"]).map_or(self, Self)
    }

    /// The filter's package below `envoy.extensions.filters.http`, by its type or else its name.
    pub fn package(self) -> Option<&'m str> {
        let url = self.raw_config().and_then(|config| {
            config
                .text_field("type_url")
                .or_else(|| config.text_field("@type"))
        });

        let (_, below) = url.or(self.name())?.split_once("filters.http.")?;
        below.split('.').next()
    }

    /// Whether a `compressor` filter is set to compress requests.
    pub fn compresses_requests(self) -> bool {
        self.setting(&["request_direction_config"]).is_some()
    }

    /// Whether a `decompressor` filter decompresses requests, as it does by default.
    pub fn decompresses_requests(self) -> bool {
        let enabled = self.setting(&["request_direction_config", "common_config", "enabled"]);
        enabled.is_none_or(|enabled| enabled.flag("default_value"))
    }

    /// Whether a `bandwidth_limit` filter throttles requests.
    pub fn limits_request_bandwidth(self) -> bool {
        self.setting(&["enable_mode"])
            .and_then(Node::text)
            .is_some_and(|mode| mode.starts_with("REQUEST"))
    }

    /// Whether an `ext_proc` filter sends the request body to its processor.
    pub fn sends_request_body(self) -> bool {
        self.setting(&["processing_mode", "request_body_mode"])
            .and_then(Node::text)
            .is_some_and(|mode| mode != "NONE")
    }

    /// Whether a `jwt_authn` filter fetches keys from a server.
    pub fn has_remote_jwks(self) -> bool {
        self.config()
            .is_some_and(|config| config.any(&|node| node.get("remote_jwks").is_some()))
    }

    pub(super) fn setting(self, path: &[&str]) -> Option<&'m Node> {
        self.config()?.at(path)
    }

    /// The fields of its configuration, also from inside a `TypedStruct`.
    pub fn config(self) -> Option<&'m Node> {
        typed_config(self.0).map(|(_, config)| config)
    }

    /// Its `typed_config` as written, without unwrapping a `TypedStruct`.
    fn raw_config(self) -> Option<&'m Node> {
        self.0.get("typed_config")
    }
}

impl<'m> AddedHeader<'m> {
    pub fn name(self) -> Option<(&'m str, Span)> {
        text_with_span(self.0.at(&["header", "key"])?)
    }

    pub fn value(self) -> &'m str {
        self.0
            .at(&["header", "value"])
            .and_then(Node::text)
            .unwrap_or_default()
    }

    pub fn overwrites(self) -> bool {
        self.0.text_field("append_action") == Some("OVERWRITE_IF_EXISTS_OR_ADD")
    }
}
