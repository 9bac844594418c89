//! Checks what gRPC calls need of Envoy: the order of the filters that translate them, HTTP/2, and the Lua filter.

mod chain;
mod http2;
mod lua;
mod mesh;
pub mod refused;

use idempotency::config::Config;
use idempotency_manifest::{Chain, Filter, Host, Manifest};

use crate::codes::Code;
use crate::report::Report;

pub use self::lua::is_in as is_own_lua;
pub use self::mesh::check_envoy_gateway;

pub fn check(manifest: &Manifest, filter: &Filter, config: &Config, report: &mut Report) {
    for (index, place) in manifest.places(filter) {
        manifest.chains.get(index).into_iter().for_each(|chain| refused::check(chain, place, config, report));
    }
    if filter.host == Host::None || !config.protects_grpc() {
        return;
    }
    for (index, place) in manifest.places(filter) {
        let Some(chain) = manifest.chains.get(index) else { continue };
        check_translators(chain, place, report);
        http2::check_routes(manifest, (chain, place), config, report);
        lua::check((filter, config), report, |rules| chain::fault(manifest, (chain, place), config, rules));
    }
    if filter.chain.is_none() && filter.host != Host::EnvoyGateway {
        lua::check((filter, config), report, |_| mesh::fault_in_istio(manifest, filter));
    }
    http2::check_execution(manifest, config, report);
}

fn check_translators(chain: &Chain, own: usize, report: &mut Report) {
    for (place, (kind, span)) in chain.kinds().into_iter().enumerate() {
        if kind == "GrpcJsonTranscoder" && place < own {
            report.warn(
                Code::GrpcTranscoder,
                (&chain.path, span),
                "the transcoder is in front of the filter, which sees gRPC calls to /PACKAGE.SERVICE/METHOD: a rule for the \
                 API's own paths protects nothing",
                "put the transcoder behind the idempotency filter",
            );
        } else if kind == "GrpcWeb" && place > own {
            report.warn(
                Code::GrpcWeb,
                (&chain.path, span),
                "grpc_web is behind the filter, which refuses the covered calls of browsers",
                "put grpc_web before the idempotency filter",
            );
        }
    }
}
