//! The order of Envoy Gateway's HTTP filters.

use serde_json::{Value, json};

use crate::mesh::fields::{known, text};
use crate::mesh::xds::{authorization, http_filter};

/// [Order] [Order among extensions] Adds RBAC, a compressor and the router to the extensions, and
/// applies `filterOrder`.
pub fn sorted(mut filters: Vec<Value>, has_grpc: bool, filter_order: &[Value]) -> Vec<Value> {
    filters.sort_by_key(|filter| {
        let name = text(&filter["name"]);
        let rank = ["lua", "wasm", "dynamic_modules"]
            .iter()
            .position(|kind| name.starts_with(&format!("envoy.filters.http.{kind}/")));
        let index: Option<usize> = name.rsplit('/').next().and_then(|index| index.parse().ok());
        (rank, index, name.to_owned())
    });
    let gzip = json!({"name": "gzip", "typed_config": {"@type": "type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip"}});
    filters.push(authorization());
    // [gRPC-Web]
    filters.extend(has_grpc.then(|| http_filter("grpc_web", "GrpcWeb", json!({}))));
    filters.push(http_filter(
        "compressor",
        "Compressor",
        json!({"compressor_library": gzip}),
    ));
    filters.push(http_filter(
        "router",
        "Router",
        json!({"suppress_envoy_headers": true}),
    ));
    filter_order.iter().fold(filters, moved)
}

/// Moves all filters of one type, if there is one of the other type.
fn moved(filters: Vec<Value>, entry: &Value) -> Vec<Value> {
    known(entry, "name before after");
    let is = |filter: &Value, field: &str| {
        entry[field]
            .as_str()
            .is_some_and(|kind| text(&filter["name"]).starts_with(kind))
    };
    let (own, mut others): (Vec<Value>, Vec<Value>) = filters
        .iter()
        .cloned()
        .partition(|filter| is(filter, "name"));
    let before = others.iter().position(|filter| is(filter, "before"));
    let after = others
        .iter()
        .rposition(|filter| is(filter, "after"))
        .map(|at| at + 1);
    let Some(at) = before.or(after) else {
        return filters;
    };
    others.splice(at..at, own);
    others
}
