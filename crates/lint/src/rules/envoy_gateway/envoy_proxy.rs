//! Finds the `EnvoyProxy` of a filter's Gateways, and checks its order of filters, its variables and its clusters.

use std::collections::BTreeSet;

use idempotency::config::Config;
use idempotency_manifest::{Filter, Node, Placed, Span};

use super::attachment::Attachment;
use crate::codes::Code;
use crate::report::Report;
use crate::rules::istio::proxies::class_of;
use crate::rules::mesh::index::Index;
use crate::rules::mesh::verdict::{at, judge, title};

/// The types of filters in Envoy Gateway's own order.
const ORDER: &str = "custom_response health_check fault cors csrf header_mutation ext_authz api_key_auth basic_auth oauth2 jwt_authn \
    stateful_session buffer lua ext_proc wasm dynamic_modules geoip rbac local_ratelimit ratelimit bandwidth_limit grpc_web \
    grpc_stats credential_injector compressor dynamic_forward_proxy router";
/// The settings of a `SecurityPolicy` that refuse callers, each with its type of filter.
const GATES: [(&str, &str); 6] = [
    ("extAuth", "ext_authz"),
    ("apiKeyAuth", "api_key_auth"),
    ("basicAuth", "basic_auth"),
    ("oidc", "oauth2"),
    ("jwt", "jwt_authn"),
    ("authorization", "rbac"),
];

/// The settings of the proxies of one Gateway.
pub struct Settings<'m> {
    /// The `EnvoyProxy` resources, the one that wins first.
    proxies: Vec<&'m Placed>,
    /// Why others may apply.
    pub doubt: Option<&'static str>,
}

/// The `EnvoyProxy` with `mergeGateways` of a Gateway's class, which then is the only one that applies.
#[derive(Clone, Copy)]
pub struct Merging<'m> {
    pub proxy: &'m Placed,
    pub doubt: Option<&'static str>,
}

impl<'m> Merging<'m> {
    /// For any of the filter's Gateways.
    pub fn of_all(index: &Index<'m>, attachment: &Attachment<'m>) -> Option<Self> {
        let mut gateways = attachment.gateways.iter().filter_map(|id| index.find(*id)).peekable();
        if gateways.peek().is_none() {
            return Self::guess(index);
        }
        gateways.find_map(|gateway| Self::of(index, gateway))
    }

    fn of(index: &Index<'m>, gateway: &'m Placed) -> Option<Self> {
        match of_class(index, gateway) {
            Some(proxy) => proxy.filter(merges).map(|proxy| Self { proxy, doubt: None }),
            None => Self::guess(index),
        }
    }

    fn guess(index: &Index<'m>) -> Option<Self> {
        let doubt = Some("these files don't show whether the Gateway's class names that EnvoyProxy");
        index.of_kind("EnvoyProxy").find(merges).map(|proxy| Self { proxy, doubt })
    }
}

fn merges(proxy: &&Placed) -> bool {
    proxy.node.at(&["spec", "mergeGateways"]).is_some_and(Node::is_true)
}

fn own_reference(gateway: &Placed) -> Option<&Node> {
    gateway.node.at(&["spec", "infrastructure", "parametersRef"])
}

fn named<'m>(index: &Index<'m>, reference: &'m Node, namespace: &'m str) -> Option<&'m Placed> {
    let kind = reference.text_of("kind").unwrap_or("EnvoyProxy");
    let id = (kind, reference.text_of("name")?, reference.text_of("namespace").unwrap_or(namespace));
    index.find(id).filter(|_| kind == "EnvoyProxy")
}

/// The `EnvoyProxy` of a Gateway's class, if it has one. The outer `None` says that the set doesn't show it.
#[allow(clippy::option_option)]
fn of_class<'m>(index: &Index<'m>, gateway: &'m Placed) -> Option<Option<&'m Placed>> {
    let class = index.find(("GatewayClass", class_of(gateway)?, ""))?;
    match class.node.at(&["spec", "parametersRef"]) {
        Some(reference) => named(index, reference, "").map(Some),
        None => Some(None),
    }
}

impl<'m> Settings<'m> {
    /// One for each Gateway. If the set doesn't show the way to an `EnvoyProxy`, its only one is taken to be meant.
    pub fn of(index: &Index<'m>, attachment: &Attachment<'m>) -> Vec<Self> {
        let guess = || {
            let only = index.of_kind("EnvoyProxy").filter(|_| index.of_kind("EnvoyProxy").nth(1).is_none());
            let doubt = "these files don't show which EnvoyProxy the filter's Gateway or its class names";
            Self { proxies: only.take(1).collect(), doubt: Some(doubt) }
        };
        let of_gateway = |id| Self::of_gateway(index, index.find(id)?);
        let found: Vec<Self> =
            attachment.gateways.iter().map(|id| of_gateway(*id).unwrap_or_else(guess)).collect();
        if found.is_empty() { vec![guess()] } else { found }
    }

    fn of_gateway(index: &Index<'m>, gateway: &'m Placed) -> Option<Self> {
        let (of_class, merging) = (of_class(index, gateway), Merging::of(index, gateway));
        if let Some(Merging { proxy, doubt: None }) = merging {
            return Some(Self { proxies: vec![proxy], doubt: None });
        }
        let proxies = match own_reference(gateway) {
            Some(reference) => {
                let own = named(index, reference, gateway.identity().1)?;
                let merges =
                    own.node.at(&["spec", "mergeType"]).is_some_and(|it| it.text() != Some("Replace"));
                [own].into_iter().chain(of_class.flatten().filter(|_| merges)).collect()
            }
            None => Vec::from_iter(of_class?),
        };
        Some(Self { proxies, doubt: None })
    }

    /// Whether `filterOrder` puts the Lua filters behind the Wasm filters, whichever others the listener has.
    pub fn puts_lua_behind(&self) -> bool {
        let entries = self.get(&["filterOrder"]).map_or(&[][..], |(_, order)| order.items());
        let is_own = |kind: &str| ["lua", "wasm"].contains(&kind);
        let first =
            |is_there: &dyn Fn(&str) -> bool| sorted(entries, is_there).into_iter().find(|it| is_own(it));
        [first(&|kind| is_own(kind) || kind == "router"), first(&|_| true)] == [Some("wasm"); 2]
    }

    /// A setting below `spec`, and the resource that has it.
    pub fn get(&self, names: &[&str]) -> Option<(&'m Placed, &'m Node)> {
        self.proxies.iter().find_map(|proxy| Some((*proxy, proxy.node.get("spec")?.at(names)?)))
    }
}

pub fn check<'m>(
    index: &Index<'m>,
    attachment: &Attachment<'m>,
    all: &[Settings<'m>],
    own: (&Filter, &Config),
    report: &mut Report,
) {
    let policies = attachment.in_effect(index, "SecurityPolicy", "authorization");
    let has = |policy: &Placed, setting| policy.node.at(&["spec", setting]).is_some();
    let gates = GATES.map(|(setting, kind)| {
        let using = policies.iter().filter(|it| has(it.policy, setting));
        (kind, using.map(|it| it.doubt).min())
    });
    check_merging(index, attachment, report);
    for settings in all {
        if settings.doubt.is_some() {
            report.unchecked("which EnvoyProxy the filter's Gateway takes");
        }
        check_order(settings, &gates, own.0, report);
        check_variables(settings, own, report);
        check_cluster(index, settings, own, report);
    }
}

fn check_merging<'m>(index: &Index<'m>, attachment: &Attachment<'m>, report: &mut Report) {
    let gateways: Vec<_> = attachment.gateways.iter().filter_map(|id| index.find(*id)).collect();
    if gateways.is_empty()
        && let Some(merging) = Merging::guess(index)
        && let Some(other) = index.of_kind("EnvoyProxy").find(|it| !merges(it))
    {
        report_ignored(merging, (&other.path, other.node.span()), report);
    }
    for gateway in gateways {
        let Some(reference) = own_reference(gateway) else { continue };
        if of_class(index, gateway).is_none() {
            report.unchecked("whether the Gateway's class merges its Gateways");
        }
        let own = named(index, reference, gateway.identity().1);
        let is_other = |it: &Merging<'m>| own.is_none_or(|own| !std::ptr::eq(own, it.proxy));
        if let Some(merging) = Merging::of(index, gateway).filter(is_other) {
            report_ignored(merging, (&gateway.path, reference.span()), report);
        }
    }
}

fn report_ignored(Merging { proxy, doubt }: Merging<'_>, place: (&str, Span), report: &mut Report) {
    judge(
        report,
        doubt,
        Code::PolicyConflict,
        place,
        format!("{} has mergeGateways, so Envoy Gateway ignores the Gateway's own EnvoyProxy", title(proxy)),
        "move its settings into the EnvoyProxy of the class, and name no other in the Gateway",
    );
}

/// `gates` has each type of filter, and if a policy may use it on the filter's routes, the doubt about that.
fn check_order(
    settings: &Settings<'_>,
    gates: &[(&str, Option<Option<&str>>)],
    filter: &Filter,
    report: &mut Report,
) {
    let own = if filter.is_native { "dynamic_modules" } else { "wasm" };
    let order = settings.get(&["filterOrder"]);
    let entries = order.map_or(&[][..], |(_, order)| order.items());
    let here =
        order.map_or((filter.path.as_str(), filter.settings.span()), |(proxy, it)| (&proxy.path, it.span()));
    let used = gates.iter().filter(|(_, usage)| usage.is_some()).map(|(kind, _)| *kind);
    for &(gate, usage) in gates {
        let fewest: BTreeSet<&str> = used.clone().chain([own, gate, "router"]).collect();
        let is_behind = |is_there: &dyn Fn(&str) -> bool| {
            sorted(entries, is_there).into_iter().find(|kind| [own, gate].contains(kind)) == Some(own)
        };
        let doubt = match (usage, is_behind(&|kind| fewest.contains(kind)), is_behind(&|_| true)) {
            (_, false, false) => continue,
            // RBAC is behind by default, which is no fault where nothing uses it.
            (None, ..) if gate == "rbac" => continue,
            (None, ..) => Some("no SecurityPolicy of these files uses it on the filter's routes"),
            (Some(doubt), true, true) => doubt.or(settings.doubt),
            (Some(_), ..) => Some("the order depends on which other filters the listener has"),
        };
        let advice = format!(
            "in filterOrder of the Gateway's EnvoyProxy, put envoy.filters.http.{own} after envoy.filters.http.rbac, and before no \
             filter that authenticates"
        );
        let message =
            format!("{gate} is behind the filter: a client whose access was revoked still gets replays");
        judge(report, doubt, Code::FilterOrder, here, message, advice);
        // One entry often puts the filter in front of several.
        if usage.is_none() && used.clone().next().is_none() {
            break;
        }
    }
}

/// Each entry moves a type of filter, if the listener has the other type.
fn sorted(entries: &[Node], is_there: &dyn Fn(&str) -> bool) -> Vec<&'static str> {
    let mut chain: Vec<&str> = ORDER.split(' ').filter(|kind| is_there(kind)).collect();
    for entry in entries {
        let place = |setting| {
            let kind = entry.text_of(setting)?.strip_prefix("envoy.filters.http.")?;
            chain.iter().position(|it| *it == kind)
        };
        if let Some((from, to)) = place("name").zip(place("before").or_else(|| Some(place("after")? + 1))) {
            let moved = chain.remove(from);
            chain.insert(if from < to { to - 1 } else { to }, moved);
        }
    }
    chain
}

/// If the filter lacks a variable, Envoy may reject the new listener and keep the one without the filter.
fn check_variables(settings: &Settings<'_>, (filter, config): (&Filter, &Config), report: &mut Report) {
    let Some(proxy) = settings.proxies.first().filter(|_| !filter.is_native) else { return };
    for name in config.environment_variables() {
        let may_give = |node: &Node| node.text_of("name") == Some(name) || node.get("envFrom").is_some();
        if !settings.proxies.iter().any(|proxy| proxy.node.any(&may_give)) {
            report.warn(
                Code::Environment,
                at(proxy, &["spec", "provider"]),
                format!(
                    "{} gives its pods no variable {name}: unless they get it in another way, the filter does not load, and \
                     Envoy may keep a listener without it",
                    title(proxy)
                ),
                "add it to provider.kubernetes.envoyDeployment.container.env, from a Secret",
            );
        }
    }
}

/// An `EnvoyProxy` has no effect until a Gateway or its class names it.
fn check_cluster(
    index: &Index<'_>,
    settings: &Settings<'_>,
    (filter, config): (&Filter, &Config),
    report: &mut Report,
) {
    let Some(redis) = config.redis() else { return };
    let clusters: Vec<&Placed> =
        index.manifest.clusters.iter().filter(|it| it.name() == redis.cluster).collect();
    let has_it = |proxy: &&Placed| clusters.iter().any(|cluster| cluster.path.starts_with(&proxy.path));
    if settings.doubt.is_none()
        && !settings.proxies.iter().any(has_it)
        && let Some(proxy) = index.of_kind("EnvoyProxy").find(has_it)
    {
        report.error(
            Code::RedisCluster,
            (&filter.path, filter.plugin.span_at("store.redis.cluster")),
            format!("the cluster {} is in {}, which the filter's Gateway doesn't use: the store is never available", redis.cluster, title(proxy)),
            if settings.proxies.iter().any(merges) {
                "move the cluster into the EnvoyProxy that has mergeGateways"
            } else {
                "name it in infrastructure.parametersRef of the Gateway"
            },
        );
    }
}
