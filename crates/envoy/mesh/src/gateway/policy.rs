//! The policies of Envoy Gateway that attach to Gateways and routes.

use envoy_yaml::{Filter, Node, Span};

use super::target::{Target, TargetRef, TargetSelector};
use crate::kubernetes::{Index, Location, Resource, is_time_limit, view};

view!(
    /// A policy of any kind.
    Policy(Resource)
);
view!(EnvoyExtensionPolicy(Policy) = "EnvoyExtensionPolicy");
view!(SecurityPolicy(Policy) = "SecurityPolicy");
view!(BackendTrafficPolicy(Policy) = "BackendTrafficPolicy");
view!(ClientTrafficPolicy(Policy) = "ClientTrafficPolicy");

impl<'m> ClientTrafficPolicy<'m> {
    pub const BUFFER: &'static str = "bufferLimit";
    pub const WINDOW: &'static str = "initialStreamWindowSize";

    /// Where it asks that a request gets the scheme of its backend, if it does.
    pub fn backend_scheme_location(self) -> Option<Location<'m>> {
        (self.spec("scheme")?.text()? == "MatchBackend").then(|| self.spec_location("scheme"))
    }

    /// The limits that it sets for the buffer of a listener and the window of a stream, each with
    /// its name.
    pub fn buffer_limits(self) -> impl Iterator<Item = (&'m str, &'m Node)> {
        let limits = [("connection", Self::BUFFER), ("http2", Self::WINDOW)];
        limits
            .into_iter()
            .filter_map(move |(group, name)| Some((name, self.spec(group)?.get(name)?)))
    }
}

/// A condition `Accepted: False` in the status of a policy.
pub struct Rejection<'m> {
    pub reason: Option<&'m str>,
    pub location: Location<'m>,
}

impl<'m> Policy<'m> {
    /// The targets that the policy names, and the resources of the set that it selects.
    pub(crate) fn resolve_targets(self, index: &Index<'m>) -> Vec<Target<'m>> {
        let namespace = self.namespace();
        let selected = self
            .target_selectors()
            .flat_map(|selector| selector.resolve(index, namespace));
        self.target_refs()
            .map(|reference| reference.resolve(namespace))
            .chain(selected)
            .collect()
    }

    /// The kinds that the policy names or selects, whether or not the set has such resources.
    pub fn target_kinds(self) -> impl Iterator<Item = &'m str> {
        let selected = self.target_selectors().filter_map(TargetSelector::kind);
        self.target_refs().map(TargetRef::kind).chain(selected)
    }

    fn target_refs(self) -> impl Iterator<Item = TargetRef<'m>> {
        let listed = self.spec_list("targetRefs").iter();
        listed.chain(self.spec("targetRef")).map(TargetRef)
    }

    pub fn target_selectors(self) -> impl Iterator<Item = TargetSelector<'m>> {
        self.spec_list("targetSelectors").iter().map(TargetSelector)
    }

    pub fn target_selectors_location(self) -> Location<'m> {
        self.spec_location("targetSelectors")
    }

    pub fn lacks_target(self) -> bool {
        self.targets().next().is_none() && self.spec("targetSelectors").is_none()
    }

    /// Whether it is merged into a wider policy, which it would otherwise replace.
    pub fn merges(self) -> bool {
        self.spec("mergeType")
            .is_some_and(|merge_type| !merge_type.is_null())
    }

    /// Whether the policy overrides `field` of a wider policy: it sets the field, or isn't merged
    /// at all.
    pub(super) fn replaces(self, field: &str) -> bool {
        self.spec(field).is_some() || self.spec("mergeType").is_none()
    }

    /// The key by which Envoy Gateway orders conflicting policies, the oldest first; `None` without
    /// a creation time.
    pub fn seniority(self) -> Option<(&'m str, &'m str, &'m str)> {
        Some((self.creation_time()?, self.namespace(), self.name()))
    }

    /// Lists the conditions `Accepted: False` in the policy's status. Only a policy from
    /// `kubectl get` has one.
    pub fn rejections(self) -> impl Iterator<Item = Rejection<'m>> {
        self.node()
            .list_at(&["status", "ancestors"])
            .iter()
            .flat_map(|ancestor| ancestor.list("conditions"))
            .filter(|condition| condition.text_field("type") == Some("Accepted"))
            .filter(|condition| condition.text_field("status") == Some("False"))
            .map(move |condition| Rejection {
                reason: condition.text_field("reason"),
                location: (self.path(), condition.span()),
            })
    }
}

/// The lists of an `EnvoyExtensionPolicy`.
#[derive(Clone, Copy)]
pub enum ExtensionList {
    Wasm,
    DynamicModule,
    ExtProc,
    Lua,
}

impl ExtensionList {
    pub const ALL: [Self; 4] = [Self::Wasm, Self::DynamicModule, Self::ExtProc, Self::Lua];

    pub fn from_filter(filter: &Filter) -> Self {
        if filter.is_native {
            Self::DynamicModule
        } else {
            Self::Wasm
        }
    }

    pub fn field(self) -> &'static str {
        match self {
            Self::Wasm => "wasm",
            Self::DynamicModule => "dynamicModule",
            Self::ExtProc => "extProc",
            Self::Lua => "lua",
        }
    }
}

impl<'m> EnvoyExtensionPolicy<'m> {
    pub fn has_list(self, list: ExtensionList) -> bool {
        self.spec(list.field())
            .is_some_and(|entries| !entries.is_null())
    }

    /// Whether the policy takes the place of a wider one's `list` on its `target`. On a route, one
    /// that merges and lacks this list doesn't.
    pub fn displaces(self, list: ExtensionList, target: Target<'_>) -> bool {
        target.is_gateway() || !self.merges() || self.has_list(list)
    }

    pub fn entries(self, list: ExtensionList) -> impl Iterator<Item = ExtensionEntry<'m>> {
        self.spec_list(list.field()).iter().map(ExtensionEntry)
    }

    pub fn list_location(self, list: ExtensionList) -> Location<'m> {
        self.spec_location(list.field())
    }

    pub fn entry_path(self, list: ExtensionList, index: usize) -> String {
        format!("{}spec.{}[{index}]", self.path(), list.field())
    }

    /// The names that Envoy Gateway gives its Wasm filters.
    pub fn filter_names(self) -> impl Iterator<Item = String> {
        let count = self.entries(ExtensionList::Wasm).count();
        (0..count).map(move |index| envoy_yaml::filter_name(self.placed(), index))
    }
}

/// An entry of an [`ExtensionList`].
#[derive(Clone, Copy)]
pub struct ExtensionEntry<'m>(&'m Node);

impl<'m> ExtensionEntry<'m> {
    pub fn name(self) -> Option<&'m str> {
        self.0.text_field("name")
    }

    pub fn node(self) -> &'m Node {
        self.0
    }

    pub fn span(self) -> Span {
        self.0.span()
    }

    /// Whether this entry is a copy of `original`: by name, or by content if `original` has no
    /// name.
    pub fn repeats(self, original: Self) -> bool {
        match original.name() {
            Some(name) => self.name() == Some(name),
            None => self.0.to_json() == original.0.to_json(),
        }
    }
}

/// A kind of access check in a `SecurityPolicy`, such as `jwt` or `basicAuth`.
#[derive(Clone, Copy)]
pub struct Gate {
    pub(super) field: &'static str,
    /// The type of Envoy's filter for it.
    pub filter: &'static str,
}

impl Gate {
    pub const JWT: Self = Self {
        field: "jwt",
        filter: "jwt_authn",
    };
    pub const AUTHORIZATION: Self = Self {
        field: "authorization",
        filter: "rbac",
    };
    pub const ALL: [Self; 6] = [
        Self {
            field: "extAuth",
            filter: "ext_authz",
        },
        Self {
            field: "apiKeyAuth",
            filter: "api_key_auth",
        },
        Self {
            field: "basicAuth",
            filter: "basic_auth",
        },
        Self {
            field: "oidc",
            filter: "oauth2",
        },
        Self::JWT,
        Self::AUTHORIZATION,
    ];
}

impl<'m> SecurityPolicy<'m> {
    /// Whether the policy has this kind of access check.
    pub fn has_gate(self, gate: Gate) -> bool {
        self.spec(gate.field).is_some()
    }

    /// Lists the request headers that JWT or external authentication sets without `recomputeRoute`.
    /// They come too late to affect the choice of the route.
    pub fn late_headers(self) -> impl Iterator<Item = (&'m str, Span)> {
        let mut names: Vec<&'m Node> = Vec::new();

        for provider in self.node().list_at(&["spec", "jwt", "providers"]) {
            if !provider.flag("recomputeRoute") {
                let mappings = provider.list("claimToHeaders");
                names.extend(mappings.iter().filter_map(|mapping| mapping.get("header")));
            }
        }

        if let Some(ext_auth) = self.spec("extAuth")
            && !ext_auth.flag("recomputeRoute")
        {
            names.extend(ext_auth.list_at(&["http", "headersToBackend"]));
        }

        names
            .into_iter()
            .filter_map(|name| Some((name.text()?, name.span())))
    }

    pub fn jwt_providers(self) -> impl Iterator<Item = &'m str> {
        self.node()
            .list_at(&["spec", "jwt", "providers"])
            .iter()
            .filter_map(|provider| provider.text_field("name"))
    }
}

/// `retry` of a `BackendTrafficPolicy`.
pub struct Retry<'m> {
    pub path: String,
    pub span: Span,
    /// `None` if `retryOn` is absent, or has neither `triggers` nor `httpStatusCodes`: Envoy
    /// Gateway then drops it.
    pub retry_on: Option<RetryOn<'m>>,
    /// The line of `perRetry.timeout`.
    pub per_try_timeout_span: Option<Span>,
}

#[derive(Clone, Copy)]
pub struct RetryOn<'m> {
    triggers: &'m [Node],
    status_codes: &'m [Node],
}

impl<'m> BackendTrafficPolicy<'m> {
    pub(super) const RETRY: &'static str = "retry";
    pub(super) const ADMISSION: &'static str = "admissionControl";

    /// The type of the filter of each of its rate limits.
    pub fn rate_limits(self) -> impl Iterator<Item = (&'static str, Span)> {
        let kinds = [("local", "local_ratelimit"), ("global", "ratelimit")].into_iter();
        kinds.filter_map(move |(field, filter)| {
            Some((filter, self.spec("rateLimit")?.get(field)?.span()))
        })
    }

    /// Whether the policy gives the clusters of its routes `http_filters` of their own.
    pub fn adds_cluster_filters(self) -> bool {
        self.spec(Self::ADMISSION)
            .is_some_and(|control| !control.is_null())
    }

    /// Reads the policy's `retry`; `None` if it is absent or has `numRetries: 0`.
    pub fn retry(self) -> Option<Retry<'m>> {
        let retry = self.spec(Self::RETRY)?;
        if retry.get("numRetries").and_then(Node::integer) == Some(0) {
            return None;
        }

        Some(Retry {
            path: format!("{}spec.retry", self.path()),
            span: retry.span(),
            retry_on: retry.get("retryOn").and_then(RetryOn::parse),
            per_try_timeout_span: retry
                .at(&["perRetry", "timeout"])
                .filter(|timeout| is_time_limit(timeout))
                .map(Node::span),
        })
    }
}

impl<'m> RetryOn<'m> {
    fn parse(node: &'m Node) -> Option<Self> {
        let triggers = node.get("triggers").filter(|list| !list.is_null());
        let status_codes = node.get("httpStatusCodes").filter(|list| !list.is_null());
        if triggers.is_none() && status_codes.is_none() {
            return None;
        }

        Some(Self {
            triggers: triggers.map(Node::items).unwrap_or_default(),
            status_codes: status_codes.map(Node::items).unwrap_or_default(),
        })
    }

    /// The listed triggers; `None` if there are none, so that the defaults apply.
    pub fn triggers(self) -> Option<impl Iterator<Item = &'m str>> {
        (!self.triggers.is_empty()).then(|| self.triggers.iter().filter_map(Node::text))
    }

    pub fn has_status_codes(self) -> bool {
        !self.status_codes.is_empty()
    }
}
