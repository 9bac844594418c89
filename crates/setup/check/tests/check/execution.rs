//! A detached request runs as the same caller, and can reach the same routes, as an inline one.
//! Otherwise `validate` says why not.
//!
//! The bootstrap has detached rules, one route for `/`, and two connection managers with the same
//! routes: `MAIN` for clients, and `EXECUTION` in the execution listener. There, a request has its
//! headers and its body, but neither its client's connection nor the metadata of earlier filters.

use envoy_templates::run::REROUTE_SCRIPT;
use serde_json::{Value, json};
use testkit::deep_merge;
use testkit::merge::parse_yaml;

use crate::harness::Cases;
use crate::read;

const MAIN: &str = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
const EXECUTION: &str = "/static_resources/listeners/1/filter_chains/0/filters/0/typed_config";
const LIMIT: &str = "local_ratelimit.v3.LocalRateLimit";
/// The finding for a setting of which `validate` doesn't know whether it works when detached.
const UNKNOWN: &str = "warning/execute-context not known to work the same";

/// `envoy/embedded.yaml`, whose rules cover only `/pay` and `/atomic/`.
#[derive(Clone)]
struct Bootstrap(Value);

impl Bootstrap {
    fn new() -> Self {
        Self(parse_yaml(
            &read("envoy/embedded.yaml").replace(r#""prefix": "/" }"#, r#""prefix": "/pay" }"#),
        ))
    }

    /// Changes the part at the JSON pointer `path` in each manager. The manager `""` is the whole
    /// file.
    fn edit(mut self, managers: &[&str], path: &str, change: impl Fn(&mut Value)) -> Self {
        managers
            .iter()
            .for_each(|manager| change(self.0.pointer_mut(&format!("{manager}{path}")).unwrap()));
        self
    }

    fn merge(self, managers: &[&str], path: &str, yaml: &str) -> Self {
        self.edit(managers, path, |part| deep_merge(part, &parse_yaml(yaml)))
    }

    /// Merges these settings into the route of both managers.
    fn route(self, yaml: &str) -> Self {
        self.merge(
            &[MAIN, EXECUTION],
            "/route_config/virtual_hosts/0/routes/0",
            yaml,
        )
    }

    /// Puts a new route in front of the others.
    fn first_route(self, managers: &[&str], yaml: &str) -> Self {
        self.edit(managers, "/route_config/virtual_hosts/0/routes", |routes| {
            routes.as_array_mut().unwrap().insert(0, parse_yaml(yaml));
        })
    }

    /// Adds a filter named `own` at this index. At 0 it is in front of the idempotency filter. At 1
    /// it is behind that, or behind `execution_report` in the execution listener.
    fn filter(self, managers: &[&str], place: usize, kind: &str, yaml: &str) -> Self {
        let mut config = parse_yaml(yaml);
        config["@type"] = json!(format!(
            "type.googleapis.com/envoy.extensions.filters.http.{kind}"
        ));
        let filter = json!({"name": "own", "typed_config": config});
        self.edit(managers, "/http_filters", |filters| {
            filters
                .as_array_mut()
                .unwrap()
                .insert(place, filter.clone())
        })
    }

    /// Merges these settings into the service's cluster.
    fn cluster(self, yaml: &str) -> Self {
        self.merge(&[""], "/static_resources/clusters/0", yaml)
    }

    /// A second listener for clients, with the same execution listener.
    fn second_listener(mut self, change: impl FnOnce(Self) -> Self) -> Self {
        let mut second = change(self.clone()).0["static_resources"]["listeners"][0].take();
        second["name"] = json!("public");
        self.0["static_resources"]["listeners"]
            .as_array_mut()
            .unwrap()
            .push(second);
        self
    }
}

impl From<Bootstrap> for String {
    fn from(bootstrap: Bootstrap) -> Self {
        format!("{:#}", bootstrap.0)
    }
}

/// The unchanged bootstrap, which has no findings.
fn plain() -> Bootstrap {
    Bootstrap::new()
}

/// A route's setting that adds `x-user` with this value.
fn header(value: &str) -> String {
    format!("request_headers_to_add: [{{ header: {{ key: x-user, value: '{value}' }} }}]")
}

#[test]
fn a_route_that_reads_the_connection_or_earlier_metadata_is_an_error() {
    let mut cases = Cases::default();
    // These values come from what the execution listener lacks.
    for value in [
        "%DYNAMIC_METADATA(envoy.filters.http.jwt_authn:payload:sub)%",
        "%METADATA(DYNAMIC:envoy.filters.http.ext_authz:user)%",
        "%FILTER_STATE(user:PLAIN)%",
        "%DOWNSTREAM_PEER_URI_SAN%",
        "at %START_TIME(%s)% from %DOWNSTREAM_REMOTE_ADDRESS%",
        "%HOSTNAME%%REQUESTED_SERVER_NAME%",
        "%CEL(connection.subject_peer_certificate)%",
    ] {
        cases.add(
            plain().route(&header(value)),
            &["error/execute-context lacks"],
        );
    }

    cases.check();
}

#[test]
fn a_header_from_the_request_the_route_or_the_upstream_is_no_finding() {
    let mut cases = Cases::default();

    for value in [
        "%REQ(x-verified)%",
        "%METADATA(ROUTE:own:tenant)%",
        "100%%PROTOCOL of %UPSTREAM_HOST%",
        "%CEL(request.headers[\"x-source.id\"])%",
        "%CEL(request.path)%",
    ] {
        cases.add(plain().route(&header(value)), &[]);
    }

    cases.check();
}

#[test]
fn a_table_or_a_host_that_reads_earlier_metadata_is_an_error() {
    let mut cases = Cases::default();

    let claim = header("%DYNAMIC_METADATA(own:user)%");
    for level in ["/route_config", "/route_config/virtual_hosts/0"] {
        cases.add(
            plain().merge(&[MAIN, EXECUTION], level, &claim),
            &["error/execute-context own:user"],
        );
    }

    cases.check();
}

#[test]
fn a_match_or_a_hash_that_reads_the_connection_or_earlier_metadata_is_an_error() {
    let mut cases = Cases::default();

    #[rustfmt::skip]
    let rows = [
        ("match: { tls_context: { validated: true } }", "error/execute-context tls_context"),
        ("match: { dynamic_metadata: [{ filter: own }] }", "error/execute-context dynamic_metadata"),
        ("match: { headers: [{ name: x-envoy-internal }] }", "error/execute-context x-envoy-internal"),
        ("route: { hash_policy: [{ connection_properties: { source_ip: true } }] }", "error/execute-context connection_prop"),
    ];
    for (yaml, finding) in rows {
        cases.add(plain().route(yaml), &[finding]);
    }

    cases.check();
}

#[test]
fn a_route_matters_only_if_a_rule_covers_its_path_in_any_spelling() {
    let claim = header("%DYNAMIC_METADATA(own:user)%");
    let mut cases = Cases::default();

    let other = |prefix: &str| {
        format!("{{ match: {{ prefix: {prefix} }}, route: {{ cluster: payments }}, {claim} }}")
    };
    cases.add(
        plain().first_route(&[MAIN, EXECUTION], &other("/orders")),
        &[],
    );
    cases.add(
        plain().first_route(&[MAIN, EXECUTION], &other("/PAY")),
        &["error/execute-context own:user"],
    );

    cases.check();
}

#[test]
fn metadata_that_the_execution_listener_writes_itself_gets_only_a_warning() {
    let claim = header("%DYNAMIC_METADATA(own:user)%");
    let mut cases = Cases::default();

    let writer = "metadata: [{ metadata_namespace: own }]";
    cases.add(
        plain()
            .route(&claim)
            .filter(&[EXECUTION], 1, "set_metadata.v3.Config", writer),
        &[UNKNOWN],
    );

    cases.check();
}

#[test]
fn an_internal_only_header_is_an_error_only_in_the_execution_listener() {
    let mut cases = Cases::default();

    // Envoy removes such a header before any filter runs. In the execution listener, that also
    // removes a value that a filter of `MAIN` has set.
    let internal = "internal_only_headers: [x-user]";
    cases.add(plain().merge(&[MAIN], "/route_config", internal), &[]);
    cases.add(
        plain().merge(&[MAIN, EXECUTION], "/route_config", internal),
        &["error/execute-context removes"],
    );
    cases.check();
}

#[test]
fn a_filter_or_a_cluster_that_needs_what_the_execution_listener_lacks_is_an_error() {
    let mut cases = Cases::default();
    let lua = |call: &str| {
        format!(
            "default_source_code: {{ inline_string: 'function envoy_on_request(h) h{call} end' }}"
        )
    };

    // Each row has a filter that both listeners get behind ours, its settings, and the findings.
    #[rustfmt::skip]
    let rows = [
        (LIMIT, "stat_prefix: all".to_owned(), &[UNKNOWN][..]),
        (LIMIT, "rate_limits: [{ actions: [{ remote_address: {} }] }]".to_owned(), &["error/execute-context remote_address"]),
        ("lua.v3.Lua", lua(":connection():ssl()"), &["error/execute-context connection"]),
        ("lua.v3.Lua", lua(":streamInfo():dynamicMetadata():get(\"jwt\")"), &["error/execute-context dynamicMetadata"]),
        ("lua.v3.Lua", lua(":streamInfo():dynamicMetadata():set(\"own\", \"a\", 1)"), &[UNKNOWN]),
    ];
    for (kind, yaml, findings) in rows {
        cases.add(plain().filter(&[MAIN, EXECUTION], 1, kind, &yaml), findings);
    }

    // These clusters need the client's connection.
    cases.add(
        plain().cluster("type: ORIGINAL_DST"),
        &["error/execute-context ORIGINAL_DST"],
    );
    cases.add(
        plain().cluster("connection_pool_per_downstream_connection: true"),
        &["error/execute-context connection_pool"],
    );
    cases.check();
}

#[test]
fn a_filter_behind_ours_that_only_the_listener_for_clients_has_is_an_error() {
    let mut cases = Cases::default();

    // A detached request never meets a later filter of the listener for clients.
    cases.add(
        plain().filter(&[MAIN], 1, LIMIT, "stat_prefix: all"),
        &["error/execute-filters skips it"],
    );

    cases.check();
}

#[test]
fn the_script_that_run_adds_for_an_old_envoy_needs_no_copy_unless_it_is_edited() {
    let with_script = |script: &str| {
        let source = json!({ "default_source_code": { "inline_string": script } });
        plain()
            .filter(&[MAIN], 1, "lua.v3.Lua", &source.to_string())
            .merge(&[MAIN], "/http_filters/1", "name: reroute")
    };
    let edited = REROUTE_SCRIPT.replace(" end", " handle:headers():remove('x-role') end");
    let mut cases = Cases::default();

    cases.add(with_script(REROUTE_SCRIPT), &[]);
    cases.add(with_script(&edited), &["error/execute-filters skips it"]);

    cases.check();
}

#[test]
fn rate_limits_of_a_route_matter_only_with_a_filter_that_reads_them() {
    let mut cases = Cases::default();

    let by_address = "route: { rate_limits: [{ actions: [{ remote_address: {} }] }] }";
    cases.add(plain().route(by_address), &[]);
    cases.add(
        plain()
            .route(by_address)
            .filter(&[MAIN, EXECUTION], 1, LIMIT, "{}"),
        &["error/execute-context remote_address", UNKNOWN],
    );

    cases.check();
}

#[test]
fn a_filter_in_front_that_chooses_the_upstream_host_is_an_error() {
    let mut cases = Cases::default();

    // A filter in front can't tell the other listener's router which host to use.
    let session = plain().filter(&[MAIN], 0, "stateful_session.v3.StatefulSession", "{}");
    cases.add(session, &["error/execute-context tells the router"]);

    cases.check();
}

#[test]
fn a_route_that_matches_a_header_from_a_token_needs_clear_route_cache() {
    const JWT: &str = "jwt_authn.v3.JwtAuthentication";
    let mut cases = Cases::default();

    // The execution listener chooses by the new header. `MAIN` does so only with
    // `clear_route_cache`.
    let by_role = || plain().route("match: { headers: [{ name: x-role }] }");
    let sets_role = |more: &str| {
        format!("providers: {{ a: {{ claim_to_headers: [{{ header_name: X-Role }}]{more} }} }}")
    };
    cases.add(
        by_role().filter(&[MAIN], 0, JWT, &sets_role("")),
        &["error/execute-context clear_route_cache"],
    );
    cases.add(
        by_role().filter(&[MAIN], 0, JWT, &sets_role(", clear_route_cache: true")),
        &[],
    );

    cases.check();
}

#[test]
fn the_execution_listener_must_pass_on_the_header_about_the_clients_certificate() {
    let mut cases = Cases::default();

    let certificates = plain().merge(&[MAIN], "", "forward_client_cert_details: SANITIZE_SET");
    cases.add(certificates.clone(), &[]);
    let sanitizing = certificates.merge(&[EXECUTION], "", "forward_client_cert_details: SANITIZE");
    cases.add(
        sanitizing,
        &["error/execute-context x-forwarded-client-cert"],
    );
    cases.check();
}

#[test]
fn a_route_that_the_execution_listener_may_choose_otherwise_is_an_error() {
    const MUTATION: &str = "header_mutation.v3.HeaderMutation";
    const ANOTHER: &[&str] = &["error/execute-context another one"];
    let mut cases = Cases::default();

    // A filter in front removes `x-tenant` after `MAIN` has chosen its route.
    let removes = "mutations: { request_mutations: [{ remove_on_match: { key_matcher: { prefix: x-ten } } }] }";
    let changing = || plain().filter(&[MAIN], 0, MUTATION, removes);

    cases.add(
        changing().route("match: { headers: [{ name: x-canary }] }"),
        &[],
    );
    cases.add(
        changing().route("match: { headers: [{ name: x-tenant }] }"),
        ANOTHER,
    );
    cases.add(
        changing().route("route: { weighted_clusters: { header_name: x-tenant } }"),
        &[ANOTHER[0], "warning/execute-context anew"],
    );
    cases.add(
        changing().merge(
            &[MAIN, EXECUTION],
            "/route_config",
            "vhost_header: x-tenant",
        ),
        &[ANOTHER[0], UNKNOWN],
    );

    let per_route = "typed_per_filter_config: { own: { mutations: { query_parameter_mutations: [{ remove: a }] } } }";
    cases.add(
        changing()
            .route(per_route)
            .route("match: { query_parameters: [{ name: a }] }"),
        &[ANOTHER[0], "warning/request-changed the query"],
    );
    cases.check();
}

#[test]
fn a_second_choice_of_the_route_must_not_get_past_an_authorization() {
    let mut cases = Cases::default();

    // An internal redirect or a second random choice can get past what RBAC has checked.
    let guarded = || plain().filter(&[MAIN], 0, "rbac.v3.RBAC", "{}");
    let (redirect, chance) = (
        "route: { internal_redirect_policy: {} }",
        "match: { runtime_fraction: {} }",
    );
    cases.add(plain().route(redirect), &[UNKNOWN]);
    cases.add(
        guarded().route(redirect),
        &["error/execute-context internal redirect"],
    );
    cases.add(guarded().route(chance), &["warning/execute-context anew"]);
    cases.add(
        guarded()
            .route(chance)
            .route("typed_per_filter_config: { own: {} }"),
        &["error/execute-context anew"],
    );
    cases.check();
}

#[test]
fn mistakes_are_found_in_scoped_routes() {
    let mut cases = Cases::default();

    let scoped = |manager: &mut Value| {
        let table = json!({"virtual_hosts": manager.as_object_mut().unwrap().remove("route_config").unwrap()["virtual_hosts"]});
        manager["scoped_routes"] = json!({"scoped_route_configurations_list": {"scoped_route_configurations": [{"route_configuration": table}]}});
    };
    let faulty = plain()
        .route(&header("%DOWNSTREAM_PEER_SUBJECT%"))
        .route("route: { retry_policy: { retry_on: 5xx } }");
    cases.add(
        faulty.edit(&[MAIN, EXECUTION], "", scoped),
        &["error/route-retries", "error/execute-context"],
    );
    cases.check();
}

/// The bootstrap with this filter in front of ours, in the listener for clients.
fn in_front(kind: &str, yaml: &str) -> Bootstrap {
    plain().filter(&[MAIN], 0, kind, yaml)
}

/// The settings of a Lua filter that runs this code for each request.
fn script(code: &str) -> String {
    format!("default_source_code: {{ inline_string: 'function envoy_on_request(h) {code} end' }}")
}

#[test]
fn a_listener_that_chooses_again_loses_what_depends_on_the_address_or_on_hidden_state() {
    let mut cases = Cases::default();
    let preserve_case =
        "http_protocol_options: { header_key_format: { stateful_formatter: { name: case } } }";

    cases.add(
        in_front("ip_tagging.v3.IPTagging", "{}"),
        &["error/execute-context client's address"],
    );
    cases.add(
        plain().route(&header("%PER_REQUEST_STATE(user)%")),
        &["error/execute-context earlier filters"],
    );
    cases.add(
        plain().route("route: { hash_policy: [{ cookie: { name: a, ttl: 0s } }] }"),
        &["error/execute-context ttl"],
    );
    cases.add(
        plain().merge(&[MAIN], "", preserve_case),
        &["error/execute-context stateful_formatter"],
    );
    cases.add(
        in_front("lua.v3.Lua", &script("h:setUpstreamOverrideHost(\"a\")")),
        &["error/execute-context setUpstreamOverrideHost"],
    );

    cases.check();
}

#[test]
fn a_script_in_front_may_read_the_connection_and_a_hash_may_read_a_cookie() {
    let mut cases = Cases::default();

    cases.add(
        in_front(
            "lua.v3.Lua",
            &script("h:headers():add(\"a\", h:connection():ssl())"),
        ),
        &[],
    );
    cases.add(
        plain().route("route: { hash_policy: [{ cookie: { name: a } }] }"),
        &[],
    );

    cases.check();
}

#[test]
fn a_setting_that_validate_cannot_judge_gets_a_warning() {
    let mut cases = Cases::default();

    cases.add(
        in_front("lua.v3.Lua", &script("h:newInEnvoy()")),
        &[UNKNOWN],
    );
    cases.add(
        in_front("lua.v3.Lua", "default_source_code: { filename: a.lua }"),
        &[
            "warning/request-changed",
            "warning/execute-context can't be read",
        ],
    );
    cases.add(
        plain().cluster("lb_subset_config: { fallback_policy: ANY_ENDPOINT }"),
        &[UNKNOWN],
    );
    cases.add(plain().route(&header("%NEW_IN_ENVOY%")), &[UNKNOWN]);
    cases.add(
        plain().merge(&[MAIN], "", "tracing: { verbose: true }"),
        &["warning/execute-context no trace headers"],
    );
    cases.check();
}

#[test]
fn a_client_steers_envoy_neither_to_the_filters_clusters_nor_into_retries() {
    let mut cases = Cases::default();

    // `cluster_header` lets a client name any cluster, also that of the executions or of Redis.
    let mirror = "{ match: { prefix: /x }, route: { cluster: payments, request_mirror_policies: [{ cluster_header: x-to }] } }";
    let by_header = |base: Bootstrap| base.first_route(&[MAIN, EXECUTION], mirror);
    let on_redis = Bootstrap(parse_yaml(
        &read("envoy/redis.yaml").replace(r#""prefix": "/" }"#, r#""prefix": "/pay" }"#),
    ));

    cases.add(
        by_header(Bootstrap::new()),
        &["warning/cluster-header idempotency-execute"],
    );
    cases.add(
        by_header(on_redis.clone()),
        &["error/cluster-header change the records"],
    );

    // Envoy removes an internal header, unless the client can count as internal.
    let listed =
        by_header(on_redis).merge(&[MAIN], "/route_config", "internal_only_headers: [x-to]");
    cases.add(listed.clone(), &[]);
    cases.add(
        listed.merge(
            &[MAIN],
            "",
            "internal_address_config: { unix_sockets: true }",
        ),
        &["warning/cluster-header through a load balancer"],
    );

    cases.check();
}

#[test]
fn another_header_prefix_matters_only_if_a_client_can_count_as_internal() {
    let mut cases = Cases::default();

    let prefixed = Bootstrap::new().merge(&[""], "", "header_prefix: x-own");
    cases.add(prefixed.clone(), &[]);
    cases.add(
        prefixed.merge(&[MAIN], "", "internal_address_config: {}"),
        &["warning/route-retries header_prefix"],
    );
    cases.check();
}

#[test]
fn routes_that_differ_for_a_detached_request_are_an_error() {
    let mut cases = Cases::default();
    let denies = |prefix: &str| {
        format!("{{ match: {{ prefix: {prefix} }}, direct_response: {{ status: 403 }} }}")
    };

    // A second listener for clients may differ only where no rule covers the request.
    cases.add(plain().second_listener(|copy| copy), &[]);
    cases.add(
        plain().second_listener(|copy| copy.first_route(&[MAIN], &denies("/admin"))),
        &[],
    );
    cases.add(
        plain().second_listener(|copy| copy.first_route(&[MAIN], &denies("/pay"))),
        &["error/execute-routes public"],
    );

    let other_host = |copy: Bootstrap| {
        copy.merge(
            &[MAIN],
            "/route_config/virtual_hosts/0",
            "domains: [shop.test]",
        )
    };
    cases.add(
        plain().second_listener(other_host),
        &["error/execute-routes public"],
    );

    cases.check();
}

#[test]
fn the_listener_for_clients_may_differ_in_names_and_timeouts_but_not_in_headers() {
    let mut cases = Cases::default();

    let route = "/route_config/virtual_hosts/0/routes/0";
    cases.add(
        plain().merge(&[MAIN], route, "request_headers_to_remove: [x-user]"),
        &["error/execute-routes ingress"],
    );
    cases.add(
        plain().merge(&[MAIN], route, "{ name: all, route: { timeout: 5s } }"),
        &[],
    );
    cases.add(
        plain().first_route(
            &[MAIN],
            "{ match: { prefix: /pay }, route: { cluster: payments } }",
        ),
        &[],
    );

    cases.check();
}

#[test]
fn retries_in_the_execution_listener_alone_are_an_error() {
    let route = "/route_config/virtual_hosts/0/routes/0";
    let mut cases = Cases::default();

    cases.add(
        plain().merge(
            &[EXECUTION],
            route,
            "route: { retry_policy: { retry_on: 5xx } }",
        ),
        &["error/route-retries"],
    );

    cases.check();
}

#[test]
fn tables_from_a_control_plane_cannot_be_compared() {
    let mut cases = Cases::default();

    let from_server = |manager: &mut Value| {
        manager.as_object_mut().unwrap().remove("route_config");
        manager["rds"] = parse_yaml("{ route_config_name: public, config_source: { ads: {} } }");
    };
    cases.add(
        plain().edit(&[MAIN], "", from_server),
        &["warning/execute-routes elsewhere"],
    );
    cases.add(
        plain().edit(&[MAIN, EXECUTION], "", from_server),
        &["warning/execute-context come from elsewhere"],
    );
    cases.check();
}

#[test]
fn a_route_may_retry_if_an_earlier_copy_takes_the_covered_methods() {
    let mut cases = Cases::default();
    let (canary, retries) = (
        "{ name: x-canary }",
        "route: { retry_policy: { retry_on: 5xx } }",
    );

    // A route for `x-canary` retries. In front of it stands a copy without retries, for these
    // methods and headers. The rules cover POST and PATCH.
    let split = |methods: &str, others: &str| {
        let method = format!(
            "{{ name: ':method', string_match: {{ safe_regex: {{ regex: '{methods}' }} }} }}"
        );
        let copy = format!(
            "{{ match: {{ prefix: /, headers: [{others}, {method}] }}, route: {{ cluster: payments }} }}"
        );
        let retrying = Bootstrap::new()
            .route(retries)
            .route(&format!("match: {{ headers: [{canary}] }}"));
        retrying.first_route(&[MAIN, EXECUTION], &copy)
    };

    cases.add(split("(?i)POST|PATCH", canary), &[]);
    cases.add(split("POST", canary), &["error/route-retries"]);
    cases.add(
        split("POST|PATCH", "{ name: x-other }"),
        &["error/route-retries"],
    );
    cases.check();
}
