//! The finding `scope-forgeable`: a client can set a header of the scope, and so pose as another
//! caller.
//!
//! The bootstrap is `envoy/minimal.yaml`, whose rule covers `/payments` and has the scope
//! `x-account-id`. In a table, `""` means that there must be no warning.

use envoy_templates::run::Trust;
use envoy_yaml::File;
use idempotency_check::run_warnings;
use testkit::exit;
use testkit::files::files;
use testkit::merge::parse_yaml;

use crate::harness::Check;
use crate::minimal_bootstrap::{HTTP, MinimalBootstrap};
use crate::{Scratch, read};

const AUTHZ: &str = "ext_authz.v3.ExtAuthz";
const MUTATION: &str = "header_mutation.v3.HeaderMutation";
/// The settings with which the server of `ext_authz` sets the scope's header.
const ALLOWS: &str = "http_service: { authorization_response: { allowed_upstream_headers: { patterns: [{ exact: x-account-id }] } } }";
const LOGIN: &str = "{ provider_name: login }";
/// A route's settings that disable the filter `front`.
const OFF: &str = "{ front: { disabled: true } }";

/// The messages of the finding for this file.
fn warning(text: &str) -> String {
    let scratch = Scratch::new();
    let output = Check::new([scratch.put("a.yaml", text)]).run_json().json();

    let findings = output["files"][0]["findings"].as_array().unwrap();
    assert_eq!(
        output["files"][0]["filters"][0]["valid"], true,
        "{output:#}"
    );
    findings
        .iter()
        .filter(|finding| finding["code"] == "scope-forgeable")
        .map(|finding| finding["message"].as_str().unwrap())
        .collect()
}

/// An empty `says` stands for no warning.
#[track_caller]
fn assert_says(text: &str, says: &str) {
    let message = warning(text);
    let is_right = message.contains(says) && message.is_empty() == says.is_empty();
    assert!(is_right, "wanted {says:?}, got {message:?}: {text}");
}

impl MinimalBootstrap {
    #[track_caller]
    fn says(self, says: &str) {
        assert_says(&self.0.to_string(), says);
    }

    #[track_caller]
    fn has_no_warning(self) {
        self.says("");
    }
}

#[test]
fn a_header_that_nothing_sets_fails_strict_unless_it_is_allowed() {
    let check = || Check::new(["envoy/embedded.yaml"]).strict();

    check()
        .run()
        .expect(exit::FINDINGS, "no filter sets x-account-id");
    check().allow("scope-forgeable").run().expect(0, ": ok");
}

#[test]
fn a_file_that_accepts_the_warning_or_is_no_bootstrap_has_none() {
    // `minimal.yaml` has a comment that accepts the warning.
    assert_says(&read("envoy/minimal.yaml"), "");
    assert_says(&read("envoy/istio/envoyfilter-embedded.yaml"), "");
}

#[test]
fn an_attribute_that_is_a_header_can_be_forged_too() {
    let text = read("envoy/embedded.yaml").replace(
        r#"{ "header": "x-account-id" }"#,
        r#"{ "property": ["request", "headers", "x-user"] }"#,
    );
    assert_says(&text, "no filter sets x-user");
}

#[test]
fn a_filter_counts_only_if_it_runs_on_each_covered_route() {
    let minimal = || MinimalBootstrap::behind(AUTHZ, ALLOWS);
    let wrapped = "{ front: { config: { disabled: true } } }";
    let weighted = format!(
        "{{ weighted_clusters: {{ clusters: [{{ name: payments, weight: 1, typed_per_filter_config: {OFF} }}] }} }}"
    );

    minimal().has_no_warning();
    minimal().route("/health", OFF).has_no_warning();
    for settings in [OFF, wrapped, "{ front: { disabled: '${OFF}' } }"] {
        minimal().route("/payments/a", settings).says("disabled");
    }
    for level in ["/route_config", "/route_config/virtual_hosts/0"] {
        let off = minimal().set(level, "typed_per_filter_config", OFF);
        off.says("disabled");
    }
    minimal()
        .set("/route_config/virtual_hosts/0/routes/0", "route", &weighted)
        .says("disabled");
}

#[test]
fn a_filter_that_is_disabled_by_default_counts_where_a_route_enables_it() {
    let off = || MinimalBootstrap::behind(AUTHZ, ALLOWS).set("/http_filters/0", "disabled", "true");
    let on = "{ front: { config: {} } }";
    off().route("/", on).has_no_warning();
    off().route("/other", on).says("disabled");
}

#[test]
fn an_authorization_that_may_be_skipped_does_not_count() {
    for setting in [
        "failure_mode_allow: true",
        "filter_enabled: { default_value: { numerator: 50 } }",
        "filter_enabled_metadata: { filter: a }",
    ] {
        let minimal = || MinimalBootstrap::behind(AUTHZ, &format!("{ALLOWS}, {setting}"));

        let (name, _) = setting.split_once(':').unwrap();
        minimal().says(name);

        // `internal_only_headers` removes the client's header, so a skipped filter does no harm.
        minimal()
            .set("/route_config", "internal_only_headers", "[x-account-id]")
            .has_no_warning();
    }
}

#[test]
fn an_authorization_inside_a_matcher_does_not_count() {
    let inner = format!(
        "extension_config: {{ name: inner, typed_config: {{ '@type': {HTTP}.{AUTHZ}, {ALLOWS} }} }}"
    );
    let matching = "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher";
    MinimalBootstrap::behind(AUTHZ, &inner)
        .set("/http_filters/0/typed_config", "@type", matching)
        .says("a matcher decides");
}

#[test]
fn a_token_counts_only_where_it_is_required() {
    // Takes the rules of `jwt_authn`. Only the provider `login` sets the header.
    let minimal = |rules: &[(&str, &str)]| {
        let rules: Vec<String> = rules
            .iter()
            .map(|(path, requires)| format!("{{ match: {{ {path} }}, requires: {requires} }}"))
            .collect();
        let fields = format!(
            "providers: {{ login: {{ claim_to_headers: [{{ header_name: X-Account-Id, claim_name: sub }}] }}, other: {{}} }}, \
             requirement_map: {{ strict: {LOGIN}, lax: {{ allow_missing: {{}} }} }}, rules: [{}]",
            rules.join(", ")
        );
        MinimalBootstrap::behind("jwt_authn.v3.JwtAuthentication", &fields)
    };
    let optional =
        format!("{{ requires_any: {{ requirements: [{LOGIN}, {{ allow_missing: {{}} }}] }} }}");
    let all = ("prefix: /", LOGIN);

    minimal(&[all]).has_no_warning();
    minimal(&[("prefix: /health", "{}"), all]).has_no_warning();
    minimal(&[("prefix: /payments, case_sensitive: false", LOGIN)]).has_no_warning();
    minimal(&[])
        .route("/", "{ front: { requirement_name: strict } }")
        .has_no_warning();

    // Each of these lets some covered request through without a token of `login`.
    for rules in [
        &[][..],
        &[("prefix: /payments", LOGIN)],
        &[("prefix: /payments/a", "{}"), all],
        &[("prefix: /", optional.as_str())],
        &[("prefix: /", "{ provider_name: other }")],
        &[("prefix: /, headers: [{ name: authorization }]", LOGIN)],
    ] {
        minimal(rules).says("require a token");
    }
    minimal(&[all])
        .route("/payments", "{ front: { requirement_name: lax } }")
        .says("require a token");
}

#[test]
fn a_script_counts_only_if_it_always_replaces_the_header() {
    const REPLACE: &str = "h:headers():replace('x-account-id', user)";
    let source =
        |code: &str| format!("{{ inline_string: \"function envoy_on_request(h) {code} end\" }}");
    let minimal = |code: &str| {
        MinimalBootstrap::behind(
            "lua.v3.Lua",
            &format!("default_source_code: {}", source(code)),
        )
    };

    minimal(REPLACE).has_no_warning();
    minimal(&format!("if user then {REPLACE} end")).says("its script");
    minimal(&format!("if not user then return end {REPLACE}")).says("its script");

    // A route may replace the script.
    let other = format!("{{ front: {{ source_code: {} }} }}", source(""));
    minimal(REPLACE)
        .route("/payments", &other)
        .says("its script");
}

#[test]
fn a_mutation_counts_only_if_it_drops_the_clients_value() {
    let set = |action: &str, value: &str| {
        format!(
            "{{ append: {{ append_action: {action}, header: {{ key: x-account-id, value: '{value}' }} }} }}"
        )
    };
    let overwrite = |value: &str| set("OVERWRITE_IF_EXISTS_OR_ADD", value);
    let of_peer = overwrite("%DOWNSTREAM_PEER_SUBJECT%");

    // A value that may be empty leaves the client's header, unless that is removed first.
    for (mutations, is_safe) in [
        (overwrite("a"), true),
        (format!("{{ remove: x-account-id }}, {of_peer}"), true),
        (of_peer, false),
        (overwrite("%REQ(x-user)%"), false),
        (set("ADD_IF_ABSENT", "a"), false),
    ] {
        let says = if is_safe { "" } else { "pose as another" };

        let fields = format!("mutations: {{ request_mutations: [{mutations}] }}");
        MinimalBootstrap::behind(MUTATION, &fields).says(says);

        let early = format!(
            "[{{ typed_config: {{ '@type': a.HeaderMutation, mutations: [{mutations}] }} }}]"
        );
        MinimalBootstrap::new()
            .set("", "early_header_mutation_extensions", &early)
            .says(says);
    }
}

/// The settings of a mutation that appends a header.
fn appending(header: &str, value: &str) -> String {
    format!(
        "mutations: {{ request_mutations: [{{ append: {{ header: {{ key: {header}, value: '{value}' }} }} }}] }}"
    )
}

#[test]
fn internal_only_headers_do_not_count_if_another_header_is_copied_into_the_scope() {
    let copy = appending("x-account-id", "%REQ(x-user)%");
    let of_route = format!("{{ front: {{ {copy} }} }}");
    let minimal = |fields: &str| {
        MinimalBootstrap::behind(MUTATION, fields).set(
            "/route_config",
            "internal_only_headers",
            "[x-account-id]",
        )
    };

    minimal(&copy).says("copies");
    minimal("").route("/payments", &of_route).says("copies");
    minimal("").route("/health", &of_route).has_no_warning();
    for level in ["/route_config", "/route_config/virtual_hosts/0"] {
        minimal("")
            .set(level, "typed_per_filter_config", &of_route)
            .says("copies");
    }
}

/// A bootstrap that removes the client's `x-account-id`, and then appends one with this value.
fn copying(value: &str) -> MinimalBootstrap {
    MinimalBootstrap::behind(MUTATION, &appending("x-account-id", value)).set(
        "/route_config",
        "internal_only_headers",
        "[x-account-id]",
    )
}

/// The settings with which the server of `ext_authz` sets `x-user`.
fn setting_x_user() -> String {
    ALLOWS.replace("x-account-id", "x-user")
}

/// Adds a first filter, named `authz`, whose server sets `x-user`.
fn verified(minimal: MinimalBootstrap) -> MinimalBootstrap {
    minimal.with_first_filter("authz", AUTHZ, &setting_x_user())
}

#[test]
fn a_copy_is_as_safe_as_the_header_that_it_copies() {
    let minimal = || verified(copying("%REQ(X-User)%"));

    minimal().has_no_warning();
    minimal()
        .set("/route_config", "internal_only_headers", "[]")
        .says("whose value is empty");
    minimal()
        .route("/payments", "{ authz: { disabled: true } }")
        .says("copies");
}

#[test]
fn a_copy_is_unsafe_if_the_client_controls_a_part_of_its_value() {
    for value in [
        "%REQ(x-user?x-other)%",
        "%QUERY_PARAM(user)%",
        "%PATH(NQ)%",
        "%CEL(request.query)%",
        "%REQ(x-user)%-%REQ(x-other)%",
        "%CEL(request.headers[\"x-other\"])%",
    ] {
        verified(copying(value)).says("copies");
    }
}

#[test]
fn a_copy_is_unsafe_if_an_earlier_filter_appends_to_the_copied_header() {
    let appended = |value: &str| {
        copying("%REQ(X-User)%").with_first_filter("earlier", MUTATION, &appending("x-user", value))
    };

    verified(appended("%REQ(x-other)%")).says("copies");
    // Nothing removes the client's own `x-user`, which comes before the appended value.
    appended("guest").says("copies");
}

#[test]
fn a_copy_is_unsafe_if_it_is_made_before_the_header_is_verified() {
    MinimalBootstrap::behind(AUTHZ, &setting_x_user())
        .with_first_filter(
            "copy",
            MUTATION,
            &appending("x-account-id", "%REQ(x-user)%"),
        )
        .says("copies");
}

#[test]
fn internal_only_headers_do_not_count_if_a_client_can_pose_as_internal() {
    let minimal = || {
        MinimalBootstrap::new()
            .set("/route_config", "internal_only_headers", "[x-account-id]")
            .set("", "internal_address_config", "{ unix_sockets: true }")
    };

    let removal =
        "[{ typed_config: { '@type': a.HeaderMutation, mutations: [{ remove: x-account-id }] } }]";

    for uses_remote_address in ["true", "false"] {
        let minimal = || minimal().set("", "use_remote_address", uses_remote_address);

        minimal().says("internal_only_headers doesn't remove it");
        minimal()
            .set("", "early_header_mutation_extensions", removal)
            .has_no_warning();
    }
}

/// A bootstrap whose scope has this part beside its header.
fn beside(part: &str) -> MinimalBootstrap {
    MinimalBootstrap::new().configured(r#""scope": ["#, &format!(r#""scope": [{part},"#))
}

#[test]
fn a_forgeable_header_is_harmless_only_if_another_scope_part_identifies_the_caller() {
    // Each row has a second part of the scope, and the warning.
    for (part, says) in [
        (r#"{ "jwt_claim": "sub", "metadata_key": "jwt" }"#, ""),
        (r#"{ "authorization": true }"#, ""),
        (
            r#"{ "jwt_claim": "tenant", "metadata_key": "jwt" }"#,
            "no filter sets",
        ),
        (r#"{ "cookie": "region" }"#, "no filter sets"),
        (r#"{ "constant": "shop" }"#, "no filter sets"),
    ] {
        beside(part).says(says);
    }
}

#[test]
fn a_header_is_harmless_beside_one_that_always_has_the_verified_subject() {
    // Each row has the claim in `x-user`, the prefix that requires a token, and the warning.
    for (claim, guarded, says) in [
        ("sub", "/", ""),
        ("tenant", "/", "no filter sets x-account-id"),
        ("sub", "/admin", "no filter sets x-account-id"),
    ] {
        let fields = format!(
            "providers: {{ login: {{ claim_to_headers: [{{ header_name: x-user, claim_name: {claim} }}] }} }}, \
             rules: [{{ match: {{ prefix: {guarded} }}, requires: {LOGIN} }}]"
        );

        beside(r#"{ "header": "x-user" }"#)
            .with_first_filter("jwt", "jwt_authn.v3.JwtAuthentication", &fields)
            .says(says);
    }
}

#[test]
fn a_subject_tells_callers_apart_only_within_one_issuer() {
    for (second_issuer, says) in [("login", ""), ("partner", "no filter sets")] {
        let fields = format!(
            "providers: {{ web: {{ issuer: login }}, app: {{ issuer: {second_issuer} }} }}"
        );

        beside(r#"{ "jwt_claim": "sub", "metadata_key": "jwt" }"#)
            .with_first_filter("jwt", "jwt_authn.v3.JwtAuthentication", &fields)
            .says(says);
    }
}

#[test]
fn a_credential_that_a_filter_replaces_tells_no_callers_apart() {
    let one_for_all = "mutations: { request_mutations: [{ append: { append_action: OVERWRITE_IF_EXISTS_OR_ADD, \
         header: { key: authorization, value: Bearer shop } } }] }";

    beside(r#"{ "authorization": true }"#)
        .with_first_filter("front", MUTATION, one_for_all)
        .says("no filter sets");
}

#[test]
fn the_warning_says_how_to_accept_the_header_of_an_api_key() {
    let run = "run: { listen: '0.0.0.0:1' }\nstore: { shared_data: {} }\nrules: [{ name: p, scope: [{ header: x-api-key }] }]";
    let bootstrap = read("envoy/embedded.yaml").replace("x-account-id", "x-api-key");
    let scratch = Scratch::new();

    for text in [run, &bootstrap] {
        let output = Check::new([scratch.put("a.yaml", text)]).run().out;

        // The comment that the advice quotes silences the warning.
        let (_, advice) = output
            .split_once("an API key, accept this with the comment `")
            .unwrap();
        let (comment, _) = advice.split_once('`').unwrap();
        assert_says(&format!("{comment}\n{text}"), "");
    }
}

#[test]
fn each_shipped_bootstrap_with_the_warning_says_what_must_set_the_header() {
    let mut bootstraps = files("envoy", "yaml");
    bootstraps.retain(|path| read(path).contains("\nstatic_resources:"));
    assert!(bootstraps.len() >= 10, "{bootstraps:?}");

    for path in bootstraps {
        let output = Check::new([&path]).run().out;

        let is_explained = read(&path).contains("such as x-account-id, they must set it");
        assert!(
            is_explained || !output.contains("[scope-forgeable]"),
            "{path:?}"
        );
    }
}

#[test]
fn run_on_a_public_address_without_a_trusted_proxy_gets_a_warning() {
    // Each row has the options of `run`, the scope's header, and the warning. Under `trusted_proxy:
    // none`, a client's `x-forwarded-user` doesn't count.
    for (options, header, says) in [
        ("", "x-user", ""),
        ("listen: '127.0.0.1:1'", "x-user", ""),
        ("listen: 'localhost:1'", "x-user", ""),
        ("listen: ':1'", "x-user", ""),
        ("listen: '0.0.0.0:1'", "x-user", "can set x-user"),
        ("listen: '[::]:1', trusted_proxy: none", "x-user", "can set"),
        ("listen: '[::]:1'", "x-forwarded-user", "can set"),
        (
            "listen: '[::]:1', trusted_proxy: none",
            "x-forwarded-user",
            "",
        ),
        ("listen: '[::]:1', trusted_proxy: [127.0.0.2]", "x-user", ""),
    ] {
        let text = format!(
            "run: {{ {options} }}\nstore: {{ shared_data: {{}} }}\nrules: [{{ name: p, scope: [{{ header: {header} }}] }}]\n"
        );
        assert_says(&text, says);
    }
}

#[test]
fn run_itself_warns_by_the_address_and_the_proxy_in_use() {
    const RULES: &str =
        "store: { shared_data: {} }\nrules: [{ name: p, scope: [{ header: x-user }] }]";
    let config = idempotency::config::load(parse_yaml(RULES).to_string().as_bytes()).unwrap();
    let proxy = Trust::LoopbackAnd(vec!["127.0.0.2/32".parse().unwrap()]);
    let accepted = "# validate --allow scope-forgeable";

    // Each row has the file's comment, the address, the trusted proxies, and the number of
    // warnings.
    for (comment, listen, trust, count) in [
        ("", "0.0.0.0:1", Trust::Unstated, 1),
        ("", "[::]:1", Trust::Nobody, 1),
        ("", "127.0.0.1:1", Trust::Unstated, 0),
        ("", "0.0.0.0:1", proxy, 0),
        (accepted, "0.0.0.0:1", Trust::Unstated, 0),
    ] {
        let file = File {
            name: "idempotency.yaml".to_owned(),
            bytes: format!("{comment}\n{RULES}").into_bytes(),
        };

        let warnings = run_warnings(&file, &config, listen.parse().unwrap(), &trust).unwrap();
        assert_eq!(warnings.len(), count, "{comment} {listen}");
    }
}

#[test]
fn an_allow_comment_works_after_a_byte_order_mark_and_with_any_line_ends() {
    let text = format!(
        "# validate --allow scope-forgeable\n{}",
        read("envoy/embedded.yaml")
    );

    assert_says(&format!("\u{feff}{text}"), "");
    for line_end in ["\r\n", "\r"] {
        assert_says(&read("envoy/minimal.yaml").replace('\n', line_end), "");
    }
}
