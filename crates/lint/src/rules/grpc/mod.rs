//! Checks what gRPC calls need of Envoy: the order of the filters that translate them, HTTP/2, and the Lua filter.
//!
//! The *Lua filter* is the one of `envoy/grpc.yaml`. The Wasm module needs it right behind itself
//! to replay a gRPC call.

mod chain;
mod http2;
mod lua;
mod mesh;
pub mod refused;

use idempotency::config::Config;
use idempotency_manifest::{Filter, Host, Manifest};

use crate::codes::Code;
use crate::model::envoy::ConnectionManager;
use crate::report::Report;

pub use self::mesh::check_envoy_gateway;

/// Runs the gRPC checks for each chain that has the filter, or else for its mesh resources.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let places: Vec<_> = (manifest.places(filter).into_iter())
        .filter_map(|(index, position)| {
            Some((ConnectionManager::from_index(manifest, index)?, position))
        })
        .collect();
    for (manager, position) in &places {
        refused::check(*manager, *position, config, report);
    }

    if filter.host == Host::None || !config.protects_grpc() {
        return;
    }

    for (manager, position) in places {
        check_translators(manager, position, report);
        http2::check_routes(manifest, manager, position, config, report);
        lua::check(filter, config, report, |rules| {
            chain::fault(manifest, manager, position, config, rules)
        });
    }

    if filter.chain.is_none() && filter.host != Host::EnvoyGateway {
        lua::check(filter, config, report, |_| {
            mesh::fault_in_istio(manifest, filter)
        });
    }

    http2::check_execution(manifest, config, report);
}

/// Warns of a JSON transcoder in front of the filter, and of `grpc_web` behind it.
fn check_translators(manager: ConnectionManager<'_>, filter_position: usize, report: &mut Report) {
    for (position, entry) in manager.http_filters().into_iter().enumerate() {
        let kind = entry.kind();
        let at = (manager.path(), entry.span());

        if kind == "GrpcJsonTranscoder" && position < filter_position {
            report.warn(
                Code::GrpcTranscoder,
                at,
                "the transcoder is in front of the filter, which sees gRPC calls to /PACKAGE.SERVICE/METHOD: a rule for the \
                 API's own paths protects nothing",
                "put the transcoder behind the idempotency filter",
            );
        } else if kind == "GrpcWeb" && position > filter_position {
            report.warn(
                Code::GrpcWeb,
                at,
                "grpc_web is behind the filter, which refuses the covered calls of browsers",
                "put grpc_web before the idempotency filter",
            );
        }
    }
}
