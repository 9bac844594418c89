//! Each Envoy setting that `TABLE` lists as unaffected by detached execution occurs in a file of
//! `cases/` that stays detached.
//!
//! The test in `mod.rs` uses those files to prove that the settings are unaffected.

use envoy_model::meaning::table::{ApiMessage, Class, Row, Source, TABLE};
use serde_json::Value;
use testkit::differential::case::{Execution, catalogue};
use testkit::differential::scenario::Scenario;

/// `--into` puts the idempotency filter in front of whichever of these filters comes first.
const FIRST_BEHIND: [&str; 2] = ["grpc_json_transcoder", "router"];

/// The entries of the table that the cases use.
#[derive(Default)]
struct Used(Vec<(ApiMessage, &'static str)>);

#[test]
fn each_kept_setting_occurs_in_a_detached_case() {
    let mut used = Used::default();
    for case in catalogue() {
        if case.execution == Execution::Detached {
            let scenario = Scenario::new(0, vec![case]).unwrap();
            used.listener(&scenario.listener());
            for cluster in scenario.clusters() {
                used.cluster(&cluster);
            }
        }
    }

    let mut missing = Vec::new();
    for row in TABLE.iter().filter(|row| is_kept(row)) {
        let entries = row.names.iter().map(|name| (row.message, *name));
        missing.extend(entries.filter(|entry| !used.0.contains(entry)));
    }

    assert!(missing.is_empty(), "no detached case has {missing:?}");
}

fn is_kept(row: &Row) -> bool {
    // The rows of these places are no settings themselves. They list what makes any setting lost.
    let counts_anywhere = matches!(
        row.message,
        ApiMessage::AnyField
            | ApiMessage::AnyType
            | ApiMessage::AnyText
            | ApiMessage::StateWriter
            | ApiMessage::Attribute
    );
    let is_lost = match row.class {
        Class::Needs(Source::Router) => row.message != ApiMessage::Command,
        Class::Needs(source) | Class::NeedsBehind(source) => {
            matches!(source, Source::Connection | Source::EarlierState)
        }
        Class::Kept
        | Class::Apart
        | Class::Inside(_)
        | Class::ValueIn(_)
        | Class::TypeIn(_)
        | Class::ConfigIn(_) => false,
    };

    !counts_anywhere && !is_lost
}

impl Used {
    fn listener(&mut self, listener: &Value) {
        for filter in items(&listener["listener_filters"]) {
            self.extension(ApiMessage::ListenerFilter, filter);
        }

        let network_filters = items(&listener["filter_chains"][0]["filters"]);
        for filter in network_filters {
            self.extension(ApiMessage::NetworkFilter, filter);
        }

        self.manager(&network_filters.last().unwrap()["typed_config"]);
        self.commands_and_methods(&listener.to_string());
    }

    fn manager(&mut self, manager: &Value) {
        self.fields(ApiMessage::Manager, manager);
        self.extension(ApiMessage::Tracer, &manager["tracing"]["provider"]);
        for log in items(&manager["access_log"]) {
            self.log_filter(&log["filter"]);
        }

        let filters = items(&manager["http_filters"]);
        let mut api_message = ApiMessage::FilterInFront;
        for filter in filters {
            if FIRST_BEHIND.contains(&package(filter)) {
                api_message = ApiMessage::FilterBehind;
            }
            self.configured(api_message, package(filter), filter);
        }

        let router = &filters.last().unwrap()["typed_config"];
        self.fields(ApiMessage::RouterSettings, router);
        for filter in items(&router["upstream_http_filters"]) {
            self.name(ApiMessage::FilterBehind, package(filter));
        }

        self.fields(ApiMessage::RouteTable, &manager["route_config"]);
        for host in items(&manager["route_config"]["virtual_hosts"]) {
            self.fields(ApiMessage::VirtualHost, host);
            for route in items(&host["routes"]) {
                self.fields(ApiMessage::Route, route);
            }
        }
    }

    fn log_filter(&mut self, filter: &Value) {
        self.fields(ApiMessage::LogFilter, filter);

        for group in ["and_filter", "or_filter"] {
            for inner in items(&filter[group]["filters"]) {
                self.log_filter(inner);
            }
        }
    }

    fn cluster(&mut self, cluster: &Value) {
        const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";

        self.fields(ApiMessage::Cluster, cluster);
        self.fields(
            ApiMessage::ProtocolOptions,
            &cluster["typed_extension_protocol_options"][OPTIONS],
        );
    }

    /// Records the format commands such as `%PROTOCOL%`, and the Lua methods such as `:headers(`.
    fn commands_and_methods(&mut self, text: &str) {
        for after_sign in text.split('%').skip(1) {
            self.name(ApiMessage::Command, first_word(after_sign));
        }
        if text.contains("%METADATA(ROUTE:") {
            self.name(ApiMessage::Command, "METADATA(ROUTE)");
        }

        for after_colon in text.split(':').skip(1) {
            let method = first_word(after_colon);
            if after_colon.starts_with(&format!("{method}(")) {
                self.name(ApiMessage::LuaMethod, method);
            }
        }
    }

    /// Records the fields of a message, and follows the table into their values.
    fn fields(&mut self, api_message: ApiMessage, message: &Value) {
        for (name, value) in message.as_object().into_iter().flatten() {
            match self.name(api_message, name) {
                Some(Class::Inside(inner)) => {
                    self.fields(inner, value);
                    for item in items(value) {
                        self.fields(inner, item);
                    }
                }
                Some(Class::ValueIn(inner)) => {
                    self.name(inner, value.as_str().unwrap());
                }
                Some(Class::TypeIn(inner)) => {
                    self.extension(inner, value);
                    for item in items(value) {
                        self.extension(inner, item);
                    }
                }
                Some(_) | None => {}
            }
        }
    }

    fn extension(&mut self, api_message: ApiMessage, extension: &Value) {
        let kind = type_url(extension).rsplit('.').next().unwrap();
        self.configured(api_message, kind, extension);
    }

    /// Records an extension under this name, and follows the table into its settings.
    fn configured(&mut self, api_message: ApiMessage, name: &str, extension: &Value) {
        if let Some(Class::ConfigIn(inner)) = self.name(api_message, name) {
            self.fields(inner, &extension["typed_config"]);
        }
    }

    /// Records the name if the table has it at this place, and returns its class.
    fn name(&mut self, api_message: ApiMessage, name: &str) -> Option<Class> {
        let entry = api_message.look_up(name)?;
        self.0.push((api_message, entry.name));
        Some(entry.class)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn type_url(extension: &Value) -> &str {
    let url = &extension["typed_config"]["@type"];
    url.as_str().unwrap_or_default()
}

/// Returns `cors` for a filter of the type `….cors.v3.Cors`.
fn package(filter: &Value) -> &str {
    type_url(filter).rsplit('.').nth(2).unwrap()
}

fn first_word(text: &str) -> &str {
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.next().unwrap()
}
