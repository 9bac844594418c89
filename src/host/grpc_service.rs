//! Opens the gRPC stream that carries a pipe: a byte stream to Redis or the store service.

use proxy_wasm::hostcalls as sdk;
use proxy_wasm::types::Status;

use crate::encoding::protobuf::delimited_field;
use crate::worker::host::PipeTarget;

/// Opens a gRPC stream to `target`, and returns its token.
pub fn open_stream(target: &PipeTarget) -> Result<u32, Status> {
    let PipeTarget {
        cluster,
        authority,
        headers,
    } = target;

    // Envoy reads the upstream as an `envoy.config.core.v3.GrpcService`, or else as a cluster's
    // name.
    let upstream = match authority {
        Some(authority) => {
            let envoy_grpc = [delimited_field(1, cluster), delimited_field(2, authority)];
            delimited_field(1, envoy_grpc.concat())
        }
        None => cluster.clone().into_bytes(),
    };
    // SAFETY: a length from 128 on is not UTF-8, but the crate only passes the address and the
    // length to the host. Its function can't be avoided, because nothing else registers the stream
    // for its callbacks.
    let upstream = unsafe { str::from_utf8_unchecked(&upstream) };

    let headers = headers
        .iter()
        .map(|(name, value)| (*name, value.as_bytes()))
        .collect();
    sdk::open_grpc_stream(upstream, "idempotency", "redis", headers)
}
