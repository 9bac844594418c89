//! The table of Envoy's fields has each boolean, list and enum that a view or a check reads.
//! Otherwise `"true"`, a single item or a number would be taken for an absent value.
//!
//! These tests search the source, so they also find a read that no other test runs.

use envoy_model::envoy::{RETRY_FIELDS, RetryFields};
use envoy_yaml::{ENVOY_FIELDS, FieldType, spells_field};
use testkit::files::{files, project, read};

const READERS: [&str; 4] = [
    "envoy/model",
    "setup/check",
    "setup/check-mesh",
    "setup/add-filter",
];

const BOOLEAN_READS: [&str; 3] = [".flag(", "is_true", "as_bool"];
const LIST_READS: [&str; 4] = [".list(", ".list_at(", ".items()", "Node::items"];

/// The reads whose call doesn't end with the field's name, in the order of each file. Each has the
/// names that it gets, or none if it reads no field of Envoy, or takes a value of any type.
#[rustfmt::skip]
const INDIRECT_BOOLEANS: &[(&str, &[&str])] = &[
    ("setup/check/src/rules/change/listener/inputs.rs", &["strip_any_host_port", "strip_matching_host_port", "strip_trailing_host_dot", "merge_slashes", "normalize_path"]),
    ("setup/check/src/rules/change/listener/route_inputs.rs", &["ignore_port_in_host_matching"]),
    ("setup/check-mesh/src/envoy_gateway/detached.rs", &["match_upstream"]),
    ("envoy/model/src/envoy/cluster.rs", &["enable_trailers"]),
    ("envoy/model/src/envoy/cluster.rs", &["use_http_header"]),
    ("envoy/model/src/envoy/connection_manager.rs", &["allow_custom_methods"]),
    ("envoy/model/src/envoy/connection_manager.rs", &["use_remote_address"]),
    ("envoy/model/src/envoy/connection_manager.rs", &["normalize_path"]),
    ("envoy/model/src/envoy/connection_manager.rs", &["merge_slashes"]),
    ("envoy/model/src/envoy/http_filter.rs", &["suppress_envoy_headers"]),
    ("envoy/model/src/envoy/http_filter.rs", &["auto_mapping"]),
    ("envoy/model/src/envoy/http_filter.rs", &["match_incoming_request_route"]),
    ("envoy/model/src/envoy/http_filter.rs", &["clear_route_cache"]),
    ("envoy/model/src/envoy/http_filter.rs", &["disabled"]),
    ("envoy/model/src/envoy/http_filter.rs", &["disabled"]),
    ("envoy/model/src/envoy/listener.rs", &["bind_to_port"]),
    ("envoy/model/src/envoy/mod.rs", &[]),
    ("envoy/model/src/envoy/module.rs", &["allow_on_headers_stop_iteration"]),
    ("envoy/model/src/envoy/module.rs", &["fail_open"]),
    ("envoy/model/src/envoy/route.rs", &[]),
    ("envoy/model/src/envoy/route.rs", &["present_match"]),
    ("envoy/model/src/envoy/route_condition.rs", &["case_sensitive"]),
];
#[rustfmt::skip]
const INDIRECT_LISTS: &[(&str, &[&str])] = &[
    ("setup/add-filter/src/obsolete.rs", &["listener_filters", "filters", "http_filters", "access_log"]),
    ("setup/add-filter/src/settings.rs", &[]),
    ("setup/check/src/rules/change/listener/steps.rs", &["early_header_mutation_extensions"]),
    ("setup/check/src/rules/change/listener/steps.rs", &["internal_only_headers"]),
    ("setup/check/src/rules/envoy/matcher.rs", &[]),
    ("setup/check/src/rules/grpc/lua.rs", &[]),
    ("setup/check/src/rules/grpc/transcoder.rs", &["services"]),
    ("envoy/model/src/envoy/connection_manager.rs", &["early_header_mutation_extensions"]),
    ("envoy/model/src/envoy/connection_manager.rs", &[]),
    ("envoy/model/src/envoy/connection_manager.rs", &["filters"]),
    ("envoy/model/src/envoy/gate.rs", &[]),
    ("envoy/model/src/envoy/gate.rs", &[]),
    ("envoy/model/src/envoy/handover.rs", &["clusters"]),
    ("envoy/model/src/envoy/http_filter.rs", &["upstream_http_filters"]),
    ("envoy/model/src/envoy/http_filter.rs", &["request_mutations", "response_mutations"]),
    ("envoy/model/src/envoy/ids.rs", &[]),
    ("envoy/model/src/envoy/ids.rs", &[]),
    ("envoy/model/src/envoy/members.rs", &["clusters"]),
    ("envoy/model/src/envoy/module.rs", &[]),
    ("envoy/model/src/envoy/module.rs", &[]),
    ("envoy/model/src/envoy/module.rs", &["host_env_keys"]),
    ("envoy/model/src/envoy/module.rs", &[]),
    ("envoy/model/src/envoy/overload.rs", &["loadshed_points"]),
    ("envoy/model/src/envoy/pinning.rs", &[]),
    ("envoy/model/src/envoy/retry_guard.rs", &[]),
    ("envoy/model/src/envoy/retry_guard.rs", &["request_mutations", "response_mutations"]),
    ("envoy/model/src/envoy/route.rs", &["virtual_hosts"]),
    ("envoy/model/src/envoy/route.rs", &["routes"]),
    ("envoy/model/src/envoy/route.rs", &["request_mirror_policies"]),
    ("envoy/model/src/envoy/route.rs", &["request_mirror_policies"]),
    ("envoy/model/src/envoy/route_condition.rs", &["query_parameters"]),
    ("envoy/model/src/envoy/spelling.rs", &[]),
    ("envoy/model/src/envoy/spelling.rs", &[]),
    ("envoy/model/src/meaning/header_copy.rs", &["request_mutations"]),
    ("envoy/model/src/meaning/reader.rs", &[]),
    ("envoy/model/src/meaning/reader.rs", &[]),
    ("envoy/model/src/meaning/request_changes.rs", &["request_rules"]),
];

/// They are in the filter's own metadata, in Envoy's dump, or in a mesh's resource.
const NOT_RESPELLED: [&str; 5] = ["configs", "dynamicModules", "false", "off", "store"];
/// Words in capitals that are no value of Envoy's enums.
#[rustfmt::skip]
const OTHER_CAPITALS: &[&str] = &[
    // Methods
    "DELETE", "OPTIONS", "PATCH", "POST", "PUT",
    // Istio's enums
    "ANY", "AUTHN", "AUTHZ", "HOST", "INSERT_FIRST",
    // Commands of format strings, and names
    "CEL", "ENVOY_DYNAMIC_MODULES_SEARCH_PATH", "FILTER_STATE", "METADATA", "RBAC", "TLS", "TYPED_CEL",
];
/// These have tables of their own: what a dump leaves out, and the commands of format strings.
const NAMING_DEFAULTS_OR_COMMANDS: [&str; 2] = [
    "envoy/model/src/envoy/spelling.rs",
    "envoy/model/src/meaning/table.rs",
];

struct Source {
    /// Such as `envoy/model/src/lib.rs`.
    name: String,
    code: String,
}

#[test]
fn the_table_has_each_boolean_that_is_read() {
    assert_reads_are_listed(&BOOLEAN_READS, INDIRECT_BOOLEANS, |field_type| {
        field_type == FieldType::Boolean
    });
}

#[test]
fn the_table_has_each_list_that_is_read() {
    assert_reads_are_listed(&LIST_READS, INDIRECT_LISTS, |field_type| {
        matches!(
            field_type,
            FieldType::List | FieldType::ListOfMaps | FieldType::ListOfTexts
        )
    });
}

#[test]
fn the_table_has_each_enum_that_is_read() {
    let mut missing = Vec::new();

    for source in sources() {
        if NAMING_DEFAULTS_OR_COMMANDS.contains(&source.name.as_str()) {
            continue;
        }

        for line in source.code.lines() {
            missing.extend(unknown_enums(line).map(|word| format!("{}: {word}", source.name)));
        }
    }

    assert!(missing.is_empty(), "not in ENVOY_FIELDS: {missing:#?}");
}

#[test]
fn the_table_has_each_field_that_sends_a_request_again() {
    let RetryFields {
        policy,
        hedging,
        mirrors,
    } = RETRY_FIELDS;

    for name in [policy, hedging, mirrors] {
        assert!(types_of(name).next().is_some(), "{name}");
    }
}

#[track_caller]
fn assert_reads_are_listed(
    calls: &[&str],
    indirect: &[(&str, &[&str])],
    is_right_type: fn(FieldType) -> bool,
) {
    let mut missing = Vec::new();

    for source in sources() {
        let reads = names_read(&source.code, calls);
        let mut declared = indirect.to_vec();
        declared.retain(|(file, _)| *file == source.name);

        let indirect_count = reads.iter().filter(|name| name.is_none()).count();
        if indirect_count != declared.len() {
            missing.push(format!("{}: {indirect_count} indirect reads", source.name));
        }

        let declared_names = declared.iter().flat_map(|(_, names)| names.iter().copied());
        for name in reads.into_iter().flatten().chain(declared_names) {
            if !NOT_RESPELLED.contains(&name) && !types_of(name).any(is_right_type) {
                missing.push(format!("{}: {name}", source.name));
            }
        }
    }

    assert!(
        missing.is_empty(),
        "add each name to ENVOY_FIELDS, and each indirect read to this test: {missing:#?}"
    );
}

/// The name of the field for each of these calls, if its arguments end with one.
fn names_read<'c>(code: &'c str, calls: &[&str]) -> Vec<Option<&'c str>> {
    let mut names = Vec::new();

    for call in calls {
        for rest in code.split(call).skip(1) {
            let (arguments, _) = rest.split_once(')').unwrap_or_default();
            let arguments = arguments.trim_end_matches([']', ',', ' ', '\n']);

            let has_name = call.ends_with('(') && arguments.ends_with('"');
            names.push(literals(arguments).last().filter(|_| has_name));
        }
    }

    names
}

/// The values of enums in a line that the table lacks, and the fields that the line compares with
/// such a value although the table has no enum for them.
fn unknown_enums(line: &str) -> impl Iterator<Item = &str> {
    let is_value = |word: &str| is_in_capitals(word) && !OTHER_CAPITALS.contains(&word);
    let is_comparison = line.contains("Some(\"") && literals(line).any(is_value);

    literals(line).filter(move |word| {
        if is_value(word) {
            !has_enum_value(word)
        } else {
            let is_enum = types_of(word).any(|field_type| matches!(field_type, FieldType::Enum(_)));
            is_comparison && !is_enum
        }
    })
}

fn is_in_capitals(word: &str) -> bool {
    let is_allowed = |letter: char| matches!(letter, 'A'..='Z' | '0'..='9' | '_');

    word.len() > 2 && word.starts_with(char::is_uppercase) && word.chars().all(is_allowed)
}

/// A check may also ask for the beginning of a value.
fn has_enum_value(beginning: &str) -> bool {
    ENVOY_FIELDS.iter().any(|row| {
        let FieldType::Enum(values) = row.field_type else {
            return false;
        };
        values.iter().any(|value| value.starts_with(beginning))
    })
}

/// The types that the table has for this name, in any parent.
fn types_of(name: &str) -> impl Iterator<Item = FieldType> {
    let is_entry = move |entry: &&str| spells_field(name, entry.rsplit('.').next().unwrap());

    ENVOY_FIELDS
        .iter()
        .filter(move |row| row.names.iter().any(is_entry))
        .map(|row| row.field_type)
}

fn literals(code: &str) -> impl Iterator<Item = &str> {
    code.split('"').skip(1).step_by(2)
}

fn sources() -> Vec<Source> {
    let crates = project("crates");

    let mut sources = Vec::new();
    for reader in READERS {
        for path in files(crates.join(reader).join("src"), "rs") {
            let name = path.strip_prefix(&crates).unwrap();
            // Those checks read Istio's fields.
            if name.starts_with("setup/check-mesh/src/istio") {
                continue;
            }
            sources.push(Source {
                name: name.display().to_string(),
                code: read(&path),
            });
        }
    }

    assert!(!sources.is_empty());
    sources
}
