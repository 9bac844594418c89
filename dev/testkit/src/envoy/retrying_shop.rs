//! A user's bootstrap whose routes retry in each way that Envoy has, and what must hold for it
//! after `envoy-snippet --into`.
//!
//! A path is `/RULE/ROUTE/BEHAVIOUR`: it chooses the rule, the way of retrying, and what the
//! service does.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::envoy::config::endpoints;
use crate::{
    Behaviour, Envoy, FakeService, Port, Protocol, Reply, Response, Server, ask, frames,
    new_payment,
};

const HTTP_OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
const SAFE_CONDITIONS: &str = "connect-failure,refused-stream,reset-before-request";
const RST_STREAM: u8 = 3;
const REFUSED_STREAM: u32 = 7;

/// The rules, by their executions.
const RULES: [&str; 2] = ["inline", "detached"];
/// The routes whose retries the guard covers. They stay as they are, unless a rule trusts them.
const GUARDED_ROUTES: [&str; 3] = ["policy", "header", "weighted"];
/// The routes that `--into` must split.
const SPLIT_ROUTES: [&str; 7] = [
    "per-try",
    "hedged",
    "rate-limited",
    "rate-limited-header",
    "computed",
    "own-filters",
    "mirrored",
];

/// Which listeners the shop makes `--into` give the retry guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guards {
    /// Some routes ask for retries by headers.
    Both,
    /// The rules also have `trust_route_retries`.
    BothWithTrust,
    /// No route has such headers.
    MainListener,
    /// All rules are detached, too. Requests of the rule `inline` fall back, by a header that no
    /// callout can carry.
    Neither,
}

/// The services behind the routes.
pub struct RetryingShop {
    service: FakeService,
    mirror: FakeService,
    dead: Port,
    refusing: RefusingService,
    guards: Guards,
}

/// An HTTP/2 service that refuses streams on demand.
pub struct RefusingService {
    server: Server,
    refusals_left: Arc<AtomicUsize>,
    executions: Arc<AtomicUsize>,
}

impl RetryingShop {
    pub async fn start(guards: Guards) -> Self {
        let service = FakeService::start().await;
        service.on(
            "/",
            Behaviour::func(|seen, nth| async move { reply_by_path(&seen.path, nth) }),
        );

        let mirror = FakeService::start().await;
        Self {
            service,
            mirror,
            dead: Port::new(),
            refusing: RefusingService::start(),
            guards,
        }
    }

    fn trusts_retries(&self) -> bool {
        self.guards == Guards::BothWithTrust
    }

    /// Whether the rule's requests keep the safe retries of a route with `retry_on: 5xx`. With
    /// trust, such a route is split, and only its pinned copy has them.
    fn keeps_safe_part(&self, rule: &str) -> bool {
        rule == "detached" || !self.trusts_retries()
    }

    fn routes(&self) -> Vec<Value> {
        let mut routes = routes();
        if matches!(self.guards, Guards::MainListener | Guards::Neither) {
            routes.retain(|route| !route.to_string().contains("x-envoy-"));
        }
        routes
    }

    /// Those of the named routes that this shop has.
    fn existing<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> Vec<&'n str> {
        let table = json!(self.routes()).to_string();

        let is_in_table = |name: &&str| table.contains(&format!("/{name}/"));
        names.into_iter().filter(is_in_table).collect()
    }

    /// Checks that the result of `--into` has the guards which this shop is meant to test.
    pub fn assert_guards(&self, protected: &Value) {
        let has_lua = [0, 1].map(|index| {
            let listener = &protected["static_resources"]["listeners"][index];
            listener.to_string().contains("lua.v3.Lua")
        });

        let expected = match self.guards {
            Guards::Both | Guards::BothWithTrust => [true, true],
            Guards::MainListener => [true, false],
            Guards::Neither => [false, false],
        };
        assert_eq!(has_lua, expected);
    }

    /// The plugin configuration.
    pub fn rules(&self) -> String {
        let mut rules = Vec::new();

        for name in RULES {
            let lenient = format!("lenient-{name}");
            let execution = if self.guards == Guards::Neither {
                "detached"
            } else {
                name
            };

            rules.push(json!({
                "name": name,
                "match": {"path": {"prefix": format!("/{name}/")}},
                "execution": execution,
            }));
            rules.push(json!({
                "name": lenient,
                "match": {"path": {"prefix": format!("/{lenient}/")}},
                "execution": execution,
                "release_statuses": [502],
                "on_failure": "release",
            }));
        }

        let defaults = json!({"scope": [{"header": "x-account-id"}], "trust_route_retries": self.trusts_retries()});
        json!({"defaults": defaults, "rules": rules}).to_string()
    }

    /// The user's file.
    pub fn bootstrap(&self) -> String {
        let manager = json!({
            "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
            "stat_prefix": "shop",
            "route_config": {"virtual_hosts": [{"name": "shop", "domains": ["*"], "routes": self.routes()}]},
            "http_filters": [{
                "name": "envoy.filters.http.router",
                "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"},
            }],
        });
        let listener = json!({
            "name": "ingress",
            "address": {"socket_address": {"address": "127.0.0.1", "port_value": 10000}},
            "filter_chains": [{"filters": [{"name": "manager", "typed_config": manager}]}],
        });

        format!(
            "{:#}",
            json!({"static_resources": {"listeners": [listener], "clusters": self.clusters()}})
        )
    }

    fn clusters(&self) -> Vec<Value> {
        let service = self.service.addr();
        let dead = self.dead.addr();
        let codec = json!({
            "name": "envoy.filters.http.upstream_codec",
            "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.upstream_codec.v3.UpstreamCodec"},
        });
        let http2 = json!({"explicit_http_config": {"http2_protocol_options": {}}});
        let own_filters =
            json!({"explicit_http_config": {"http_protocol_options": {}}, "http_filters": [codec]});

        let mut clusters = vec![
            cluster("shop", &[service]),
            cluster("mirror", &[self.mirror.addr()]),
            cluster("half-down", &[dead, service]),
            cluster("down", &[dead]),
            with_options(cluster("own-filters", &[service]), own_filters),
            with_options(cluster("http2", &[service]), http2.clone()),
            with_options(cluster("refusing", &[self.refusing.addr()]), http2),
        ];

        // An ejection lasts, so each rule has its own.
        for rule in RULES {
            clusters.push(ejecting(cluster(&format!("{rule}-ejected"), &[service])));
            clusters.push(ejecting(cluster(&format!("{rule}-ejected-down"), &[dead])));
        }

        clusters
    }

    pub async fn assert_all(&self, envoy: &Envoy) {
        for rule in RULES {
            self.assert_nothing_runs_twice(envoy, rule).await;
            self.assert_a_reset_before_an_ejection_is_retained(envoy, rule)
                .await;
            if self.guards == Guards::Neither && rule == "inline" {
                self.assert_a_single_attempt_blocks_no_key(envoy).await;
                continue;
            }

            self.assert_failed_connections_are_retried(envoy, rule)
                .await;
            self.assert_refused_streams_block_no_key(envoy, rule).await;
        }

        self.assert_uncovered_requests_keep_their_retries(envoy)
            .await;
        assert_eq!(self.mirror.executions(|_| true), 0);
    }

    async fn assert_nothing_runs_twice(&self, envoy: &Envoy, rule: &str) {
        let routes = GUARDED_ROUTES.into_iter().chain(SPLIT_ROUTES);

        for route in self.existing(routes.chain(["http2", "http2-statuses"])) {
            for (behaviour, expected) in [
                ("ok", ([200, 200], 1)),
                ("fails", ([500, 424], 1)),
                ("conflict", ([409, 409], 1)),
                ("busy", ([503, 200], 2)),
            ] {
                let path = format!("/{rule}/{route}/{behaviour}");
                assert_eq!(self.pay_twice(envoy, &path).await, expected, "{path}");
            }

            for rule in [rule.to_owned(), format!("lenient-{rule}")] {
                let path = format!("/{rule}/{route}/resets");
                let ([first, retry], runs) = self.pay_twice(envoy, &path).await;
                assert_eq!(
                    (matches!(first, 502 | 503), retry, runs),
                    (true, 424, 1),
                    "{path}: {first}"
                );
            }
        }

        let (_, limited) = new_payment(&format!("/{rule}/policy/limited"));
        let response = ask(envoy, Protocol::Http1, &limited).await;
        assert_eq!(
            response.header_lines("x-envoy-ratelimited"),
            [b"true"],
            "the service's own header stays"
        );
    }

    async fn assert_a_single_attempt_blocks_no_key(&self, envoy: &Envoy) {
        assert_eq!(
            self.pay_twice(envoy, "/inline/down/ok").await,
            ([503, 503], 0)
        );

        self.refusing.refuse(1);
        let (statuses, _) = self.pay_twice(envoy, "/inline/refusing/ok").await;
        assert_eq!((statuses, self.refusing.take_executions()), ([503, 200], 1));
    }

    async fn assert_failed_connections_are_retried(&self, envoy: &Envoy, rule: &str) {
        let mut routes = vec!["half-down-safe"];
        if self.keeps_safe_part(rule) {
            routes.push("half-down");
        }
        if rule == "detached" {
            routes.extend(["half-down-per-try", "half-down-idle", "half-down-mirrored"]);
        }

        for route in routes {
            for _ in 0..4 {
                let path = format!("/{rule}/{route}/ok");
                assert_eq!(
                    self.pay_twice(envoy, &path).await,
                    ([200, 200], 1),
                    "{path}"
                );

                let path = format!("/{rule}/{route}/busy");
                assert_eq!(
                    self.pay_twice(envoy, &path).await,
                    ([503, 200], 2),
                    "{path}"
                );
            }
        }

        for route in ["down", "ejected-down"] {
            let path = format!("/{rule}/{route}/ok");
            assert_eq!(
                self.pay_twice(envoy, &path).await,
                ([503, 503], 0),
                "{path}"
            );
        }
    }

    /// The router's last word is "no healthy upstream", as if nothing had run.
    async fn assert_a_reset_before_an_ejection_is_retained(&self, envoy: &Envoy, rule: &str) {
        let path = format!("/{rule}/ejected/resets");

        // Envoy draws the pause before a retry. In rare cases it ends before the ejection, and the
        // guard answers 502.
        let ([first, retry], runs) = self.pay_twice(envoy, &path).await;
        assert_eq!(
            (matches!(first, 502 | 503), retry, runs),
            (true, 424, 1),
            "{path}: {first}"
        );
    }

    async fn assert_refused_streams_block_no_key(&self, envoy: &Envoy, rule: &str) {
        let routes = [
            ("refusing", self.keeps_safe_part(rule)),
            ("refusing-safe", true),
            ("refusing-per-try", rule == "detached"),
            ("refusing-header", false),
        ];

        for (route, is_retried) in routes {
            if self.existing([route]).is_empty() {
                continue;
            }
            let path = format!("/{rule}/{route}/ok");

            self.refusing.refuse(1);
            let (statuses, _) = self.pay_twice(envoy, &path).await;
            let first = if is_retried { 200 } else { 503 };
            assert_eq!(
                (statuses, self.refusing.take_executions()),
                ([first, 200], 1),
                "{path}"
            );

            self.refusing.refuse(usize::MAX);
            let (statuses, _) = self.pay_twice(envoy, &path).await;
            assert_eq!(
                (statuses, self.refusing.take_executions()),
                ([503, 503], 0),
                "{path}"
            );
        }
    }

    async fn assert_uncovered_requests_keep_their_retries(&self, envoy: &Envoy) {
        for route in self.existing(GUARDED_ROUTES.into_iter().chain(["http2"])) {
            for behaviour in ["fails", "resets"] {
                // The path begins like that of a rule.
                let (key, request) = new_payment(&format!("/inlined/{route}/{behaviour}"));
                assert_has_no_trace_of_the_guard(&ask(envoy, Protocol::Http1, &request).await);

                let runs = if self.trusts_retries() { 1 } else { 3 };
                assert_eq!(
                    self.service.executions_of(&key),
                    runs,
                    "{route} {behaviour}"
                );
            }
        }

        let has_guards_header = self
            .service
            .requests()
            .iter()
            .any(|seen| seen.header("x-idempotency-sent").is_some());
        assert!(!has_guards_header);
    }

    /// Sends a payment and its retry. Returns their statuses, and how often the service ran.
    async fn pay_twice(&self, envoy: &Envoy, path: &str) -> ([u16; 2], usize) {
        let (key, request) = new_payment(path);
        let mut request = request.header("x-condition", "envoy-ratelimited");
        if self.guards == Guards::Neither && path.contains("inline/") {
            request = request.header("x-name", b"Andr\xe9");
        }
        let mut statuses = [0; 2];

        for status in &mut statuses {
            let response = ask(envoy, Protocol::Http1, &request).await;
            assert_has_no_trace_of_the_guard(&response);
            *status = response.status;
        }

        (statuses, self.service.executions_of(&key))
    }
}

impl RefusingService {
    pub fn start() -> Self {
        let refusals_left = Arc::new(AtomicUsize::new(0));
        let executions = Arc::new(AtomicUsize::new(0));

        let refusals = Arc::clone(&refusals_left);
        let runs = Arc::clone(&executions);
        let server = frames::start(move |stream| {
            if refusals
                .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                    left.checked_sub(1)
                })
                .is_ok()
            {
                return frames::frame(RST_STREAM, 0, stream, &REFUSED_STREAM.to_be_bytes());
            }

            runs.fetch_add(1, Ordering::SeqCst);
            frames::ok(stream, b"paid")
        });

        Self {
            server,
            refusals_left,
            executions,
        }
    }

    pub const fn addr(&self) -> SocketAddr {
        self.server.addr
    }

    pub fn refuse(&self, streams: usize) {
        self.refusals_left.store(streams, Ordering::SeqCst);
    }

    pub fn take_executions(&self) -> usize {
        self.executions.swap(0, Ordering::SeqCst)
    }
}

fn reply_by_path(path: &str, nth: usize) -> Reply {
    match path.rsplit('/').next() {
        Some("fails") => Reply::status(500),
        Some("conflict") => Reply::status(409),
        Some("resets") => Reply::hang_up(),
        Some("busy") if nth == 1 => Reply::status(503),
        Some("limited") => Reply::status(429).header("x-envoy-ratelimited", "true"),
        _ => Reply::echo(200),
    }
}

fn assert_has_no_trace_of_the_guard(response: &Response) {
    for name in ["x-envoy-ratelimited", "x-idempotency-ending"] {
        assert_eq!(response.header(name), None, "{response:?}");
    }
}

fn routes() -> Vec<Value> {
    let retry_headers = [
        ("x-envoy-retry-on", "5xx,retriable-4xx"),
        ("x-envoy-max-retries", "2"),
    ];
    let hedge_headers = [
        ("x-envoy-retry-on", "5xx"),
        ("x-envoy-hedge-on-per-try-timeout", "true"),
        ("x-envoy-upstream-rq-per-try-timeout-ms", "10000"),
    ];

    let weighted = json!({"weighted_clusters": {"clusters": [
        {"name": "shop", "weight": 1, "request_headers_to_add": header_options(&retry_headers)},
    ]}});
    let mut statuses = retrying(
        "http2",
        "refused-stream,retriable-4xx,retriable-status-codes",
    );
    statuses["retry_policy"]["retriable_status_codes"] = json!([500, 503]);

    #[rustfmt::skip]
    let mut routes = vec![
        route("policy", retrying("shop", "5xx,reset,retriable-4xx"), &[]),
        route("header", json!({"cluster": "shop"}), &retry_headers),
        route("weighted", weighted, &[]),
        route("per-try", limited("shop", "per_try_timeout"), &[]),
        route("hedged", json!({"cluster": "shop"}), &hedge_headers),
        route("rate-limited", retrying("shop", "envoy-ratelimited,5xx"), &[]),
        route("rate-limited-header", json!({"cluster": "shop"}), &[("x-envoy-retry-on", "envoy-ratelimited")]),
        route("computed", json!({"cluster": "shop"}), &[("x-envoy-retry-on", "%REQ(x-condition)%")]),
        route("own-filters", retrying("own-filters", "reset"), &retry_headers),
        route("mirrored", mirrored("shop"), &[]),
        route("http2", retrying("http2", "5xx"), &[]),
        route("http2-statuses", statuses, &[]),
        route("half-down", retrying("half-down", "5xx"), &[]),
        route("half-down-safe", retrying("half-down", SAFE_CONDITIONS), &[]),
        route("half-down-per-try", limited("half-down", "per_try_timeout"), &[]),
        route("half-down-idle", limited("half-down", "per_try_idle_timeout"), &[]),
        route("half-down-mirrored", mirrored("half-down"), &[]),
        route("down", retrying("down", SAFE_CONDITIONS), &[]),
        route("refusing", retrying("refusing", "5xx"), &[]),
        route("refusing-safe", retrying("refusing", SAFE_CONDITIONS), &[]),
        route("refusing-per-try", limited("refusing", "per_try_timeout"), &[]),
        route("refusing-header", json!({"cluster": "refusing"}), &retry_headers),
    ];

    for rule in RULES {
        for (name, conditions) in [("ejected", "5xx"), ("ejected-down", SAFE_CONDITIONS)] {
            let mut action = retrying(&format!("{rule}-{name}"), conditions);
            action["retry_policy"]["retry_back_off"]["base_interval"] = json!("0.5s");
            routes.push(json!({"match": {"prefix": format!("/{rule}/{name}/")}, "route": action}));
        }
    }

    routes
}

fn route(name: &str, action: Value, headers: &[(&str, &str)]) -> Value {
    json!({
        "match": {"safe_regex": {"regex": format!("/[a-z-]+/{name}/.*")}},
        "route": action,
        "request_headers_to_add": header_options(headers),
    })
}

fn retrying(cluster: &str, conditions: &str) -> Value {
    let policy = json!({"retry_on": conditions, "num_retries": 2, "retry_back_off": {"base_interval": "0.001s"}});

    json!({"cluster": cluster, "retry_policy": policy})
}

fn limited(cluster: &str, limit: &str) -> Value {
    let mut action = retrying(cluster, "5xx");
    action["retry_policy"][limit] = json!("10s");
    action
}

fn mirrored(cluster: &str) -> Value {
    let mut action = retrying(cluster, "5xx");
    action["request_mirror_policies"] = json!([{"cluster": "mirror"}]);
    action
}

fn header_options(headers: &[(&str, &str)]) -> Value {
    headers
        .iter()
        .map(|(name, value)| json!({"header": {"key": name, "value": value}}))
        .collect()
}

fn cluster(name: &str, hosts: &[SocketAddr]) -> Value {
    json!({"name": name, "load_assignment": {"cluster_name": name, "endpoints": endpoints(hosts)}})
}

fn with_options(mut cluster: Value, mut options: Value) -> Value {
    options["@type"] = json!(format!("type.googleapis.com/{HTTP_OPTIONS}"));
    cluster["typed_extension_protocol_options"] = json!({HTTP_OPTIONS: options});
    cluster
}

/// The cluster ejects its only host at the first failure, and then has none.
fn ejecting(mut cluster: Value) -> Value {
    cluster["outlier_detection"] = json!({"consecutive_5xx": 1, "max_ejection_percent": 100});
    cluster["common_lb_config"] = json!({"healthy_panic_threshold": {"value": 0}});
    cluster
}
