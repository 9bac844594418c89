//! A filter that changes a request in front of ours gets one warning, and other filters get none.
//!
//! The filter under test has the name `front`, and stands before ours.

use serde_json::{Value, json};

use crate::harness::{FOR_CLIENTS, first_route, http1, manager, protect, routes, shop};

const CODE: &str = "[request-changed]";
/// A Lua statement that cuts `/api` off the path.
const CUTS_PATH: &str = "h:headers():replace(':path', h:headers():get(':path'):sub(5))";

/// The configuration of an HTTP filter of this kind.
fn typed(kind: &str, mut fields: Value) -> Value {
    fields["@type"] = json!(format!(
        "type.googleapis.com/envoy.extensions.filters.http.{kind}"
    ));
    fields
}

fn lua(code: &str) -> Value {
    typed(
        "lua.v3.Lua",
        json!({"default_source_code": {"inline_string": code}}),
    )
}

/// A Lua filter that runs this statement for each request.
fn on_request(statement: &str) -> Value {
    lua(&format!(
        "function envoy_on_request(h)\n  {statement}\nend\n"
    ))
}

/// A Lua filter whose code the bootstrap doesn't show.
fn lua_file() -> Value {
    typed(
        "lua.v3.Lua",
        json!({"default_source_code": {"filename": "a.lua"}}),
    )
}

fn mutation(list: &str, header: &str, action: &str) -> Value {
    let append = json!({"header": {"key": header, "value": "a"}, "append_action": action});
    typed(
        "header_mutation.v3.HeaderMutation",
        json!({"mutations": {list: [{"append": append}]}}),
    )
}

/// A filter that overwrites this header of the request.
fn sets(header: &str) -> Value {
    mutation("request_mutations", header, "OVERWRITE_IF_EXISTS_OR_ADD")
}

fn authorization(fields: Value) -> Value {
    typed("ext_authz.v3.ExtAuthz", fields)
}

fn grpc_authorization() -> Value {
    authorization(json!({"grpc_service": {}}))
}

fn processor(fields: Value) -> Value {
    typed("ext_proc.v3.ExternalProcessor", fields)
}

/// A composite filter that always runs `member`.
fn composite(member: &Value) -> Value {
    let action = typed(
        "composite.v3.ExecuteFilterAction",
        json!({"typed_config": {"name": "member", "typed_config": member}}),
    );

    json!({
        "@type": "type.googleapis.com/envoy.extensions.common.matching.v3.ExtensionWithMatcher",
        "extension_config": {"name": "composite", "typed_config": typed("composite.v3.Composite", json!({}))},
        "xds_matcher": {"on_no_match": {"action": {"name": "run", "typed_config": action}}},
    })
}

fn shop_behind(filter: &Value) -> Value {
    let mut bootstrap = shop(&json!({}), &http1());
    let filters = manager(&mut bootstrap, FOR_CLIENTS)["http_filters"].as_array_mut();
    filters
        .unwrap()
        .insert(0, json!({"name": "front", "typed_config": filter}));

    bootstrap
}

/// The warnings that have this text.
fn warnings(bootstrap: &Value, rule: Value, text: &str) -> Vec<String> {
    let inserted = protect(bootstrap, rule).unwrap();

    inserted
        .warnings
        .into_iter()
        .map(|warning| warning.message)
        .filter(|message| message.contains(text))
        .collect()
}

#[track_caller]
fn assert_warns_once(bootstrap: &Value, says: &str) {
    let found = warnings(bootstrap, json!({}), CODE);

    assert!(
        found.len() == 1 && found[0].contains(says),
        "{says}: {found:?}\n{bootstrap}"
    );
}

#[test]
fn a_filter_that_shows_its_change_is_named_with_it() {
    let removes_key = json!({"request_rules": [{"header": "Idempotency-Key", "remove": true}]});
    let edits_query = json!({"mutations": {"query_parameter_mutations": [{"remove": "a"}]}});

    for (filter, part) in [
        (on_request(CUTS_PATH), "the path"),
        (
            on_request("h:headers():replace( \":METHOD\", 'PUT')"),
            "the method",
        ),
        (on_request("h:headers():replace('host', 'a')"), "the host"),
        (
            on_request("h:headers():remove 'idempotency-key'"),
            "the key's",
        ),
        (on_request("h:body():setBytes('a')"), "the body"),
        (composite(&on_request(CUTS_PATH)), "the path"),
        (sets("Idempotency-Key"), "the key's"),
        (
            typed("header_to_metadata.v3.Config", removes_key),
            "the key's",
        ),
        (
            typed("header_mutation.v3.HeaderMutation", edits_query),
            "the query",
        ),
    ] {
        assert_warns_once(&shop_behind(&filter), &format!("front changes {part}"));
    }
}

#[test]
fn code_that_the_file_does_not_show_is_not_taken_for_safe() {
    for filter in [
        lua_file(),
        on_request("h:headers():replace(name, 'a')"),
        on_request("require('rewrite').run(h)"),
        grpc_authorization(),
        processor(json!({})),
        typed("wasm.v3.Wasm", json!({"config": {"name": "a"}})),
        typed("golang.v3alpha.Config", json!({})),
        typed("dynamic_modules.v3.DynamicModuleFilter", json!({})),
        typed(
            "grpc_json_reverse_transcoder.v3.GrpcJsonReverseTranscoder",
            json!({}),
        ),
        composite(&processor(json!({}))),
        json!({"@type": "type.googleapis.com/acme.Rewriter"}),
    ] {
        assert_warns_once(&shop_behind(&filter), "front may change");
    }
}

#[test]
fn an_ordinary_filter_gets_no_warning() {
    let for_responses = "function envoy_on_request(h)\n  h:logInfo('a')\nend\n\
                         function envoy_on_response(h)\n  h:body():setBytes('a')\n  h:headers():remove(name)\nend\n";
    let keeps_target =
        json!({"grpc_service": {}, "decoder_header_mutation_rules": {"disallow_system": true}});

    for filter in [
        lua(for_responses),
        on_request("h:logInfo(h:headers():get(':path') .. ' is required')"),
        on_request("h:headers():add('x-claim-' .. name, 'a')"),
        on_request(&format!("-- {CUTS_PATH}")),
        sets("x-channel"),
        authorization(json!({"http_service": {}})),
        authorization(keeps_target),
        processor(json!({"mutation_rules": {"disallow_all": true}})),
        processor(json!({"processing_mode": {"request_header_mode": "SKIP"}})),
        composite(&sets("x-channel")),
        typed("decompressor.v3.Decompressor", json!({})),
        typed("cors.v3.Cors", json!({})),
    ] {
        let found = warnings(&shop_behind(&filter), json!({}), CODE);

        assert!(found.is_empty(), "{filter}: {found:?}");
    }
}

#[test]
fn a_per_route_script_that_changes_the_path_gets_a_warning() {
    let script = format!("function envoy_on_request(h) {CUTS_PATH} end");
    let mut bootstrap = shop_behind(&typed("lua.v3.Lua", json!({})));
    first_route(&mut bootstrap, FOR_CLIENTS)["typed_per_filter_config"]["front"] = typed(
        "lua.v3.LuaPerRoute",
        json!({"source_code": {"inline_string": script}}),
    );

    assert_warns_once(&bootstrap, "front changes the path");
}

#[test]
fn the_manager_can_take_the_key_away_before_any_filter() {
    let mut mutating = shop(&json!({}), &http1());
    manager(&mut mutating, FOR_CLIENTS)["early_header_mutation_extensions"] =
        json!([{"typed_config": {"mutations": [{"remove": "idempotency-key"}]}}]);
    assert_warns_once(&mutating, "an early header mutation");

    let mut stripping = shop(&json!({}), &http1());
    manager(&mut stripping, FOR_CLIENTS)["route_config"]["internal_only_headers"] =
        json!(["Idempotency-Key"]);
    assert_warns_once(&stripping, "internal_only_headers");
}

#[test]
fn a_route_loses_its_mirror_if_a_filter_can_make_its_request_a_payment() {
    // Each filter may turn `/api/payments/1` into a covered path, while the route stays.
    let mut script = on_request(CUTS_PATH);
    script["clear_route_cache"] = json!(false);

    for filter in [
        script,
        grpc_authorization(),
        typed("golang.v3alpha.Config", json!({})),
    ] {
        let mut bootstrap = shop_behind(&filter);
        let route = first_route(&mut bootstrap, FOR_CLIENTS);
        route["match"] = json!({"path": "/api/payments/1"});
        route["route"]["request_mirror_policies"] = json!([{"cluster": "shop"}]);

        let inserted = protect(&bootstrap, json!({})).unwrap();

        // The route is split, so that covered requests have one without the mirror, also a PUT with a key.
        assert_eq!(routes(&inserted, FOR_CLIENTS).len(), 3, "{filter}");

        // The route counts as one for the rule, although its path is not under `/payments/`.
        assert!(warnings(&bootstrap, json!({}), "[rule-unrouted]").is_empty());
    }
}

/// An authorization over HTTP whose server may set this header.
fn allows(header: &str) -> Value {
    let response = json!({"allowed_upstream_headers": {"patterns": [{"exact": header}]}});
    authorization(json!({"http_service": {"authorization_response": response}}))
}

/// A client could send another caller's `x-user`, unless a filter always overwrites that header.
#[test]
fn a_scope_is_safe_only_where_the_file_shows_what_sets_it() {
    const NOBODY: Option<&str> = Some("no filter sets x-user");
    const UNSEEN: Option<&str> = Some("doesn't show that front sets x-user");

    // Each row has a filter, and the warning for a scope of `x-user`. `None` means that it is safe.
    for (filter, expected) in [
        (
            lua("function envoy_on_response(h) h:headers():add('x-user', 'a') end"),
            NOBODY,
        ),
        (on_request("h:logInfo(h:headers():get('x-user'))"), NOBODY),
        (sets("x-user-agent"), NOBODY),
        (
            mutation("request_mutations", "x-user", "ADD_IF_ABSENT"),
            NOBODY,
        ),
        (
            mutation("response_mutations", "x-user", "OVERWRITE_IF_EXISTS_OR_ADD"),
            NOBODY,
        ),
        (allows("x-role"), NOBODY),
        (lua_file(), UNSEEN),
        (on_request("h:headers():add('x-user', 'guest')"), UNSEEN),
        (
            on_request(
                "if not h:headers():get('x-user') then h:headers():replace('x-user', 'guest') end",
            ),
            UNSEEN,
        ),
        (grpc_authorization(), UNSEEN),
        (allows("x-user"), None),
        (sets("X-User"), None),
        (on_request("h:headers():replace('x-user', user)"), None),
    ] {
        let rule = json!({"scope": [{"header": "x-user"}]});
        let found = warnings(&shop_behind(&filter), rule, "pose as another").concat();

        let is_right = expected.map_or(found.is_empty(), |says| found.contains(says));
        assert!(is_right, "{filter}: {found:?}");
    }
}
