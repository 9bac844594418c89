//! Checks what gRPC calls need of Envoy: the order of the filters that translate them, HTTP/2, and
//! the Lua filter.
//!
//! To replay a gRPC call, the Wasm module needs the Lua filter of `envoy/grpc.yaml` right behind
//! it.

mod chain;
mod http2;
mod lua;
mod mesh;
pub mod refused;
mod transcoder;

use envoy_model::envoy::{FilterPosition, MoveTo};
use envoy_yaml::{Filter, Host, Manifest};
use idempotency::config::Config;

use crate::codes::Code;
use crate::report::Report;

pub use self::mesh::check_envoy_gateway;

/// Runs the gRPC checks for the filter's chain, or else for its mesh resources.
pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    let position = FilterPosition::for_filter(manifest, filter, config);
    if let Some(position) = position {
        refused::check(position, report);
        transcoder::check(position, report);
    }

    if filter.host == Host::None || !config.protects_grpc() {
        return;
    }

    if let Some(position) = position {
        check_grpc_web(position, report);
        http2::check_routes(position, report);
        lua::check(filter, config, report, |rules| {
            chain::fault(position, rules)
        });
    }

    if filter.chain.is_none() && filter.host != Host::EnvoyGateway {
        lua::check(filter, config, report, |_| {
            mesh::fault_in_istio(manifest, filter)
        });
    }

    http2::check_execution(manifest, config, report);
}

/// Warns of `grpc_web` behind the filter.
fn check_grpc_web(position: FilterPosition<'_>, report: &mut Report) {
    for entry in position.behind() {
        if entry.kind() == "GrpcWeb" {
            report.warn(
                Code::GrpcWeb,
                (position.manager.path(), entry.span()),
                "grpc_web is behind the filter, which refuses the covered calls of browsers",
                position.advise_move(
                    "put grpc_web before the idempotency filter",
                    entry,
                    MoveTo::OtherSide,
                ),
            );
        }
    }
}
