//! The gRPC status of a local reply, as Envoy chooses it for the Wasm module.

/// Whether Envoy turns a local reply to a request of this content type into a gRPC status
/// (`source/common/grpc/common.cc`).
pub(super) fn is_grpc(content_type: &[u8]) -> bool {
    matches!(
        content_type.strip_prefix(b"application/grpc"),
        Some([] | [b'+', ..])
    )
}

/// The mapping that Envoy applies to the Wasm module's replies (`source/common/grpc/status.cc`).
pub(super) const fn grpc_status(http_status: u16) -> &'static [u8] {
    match http_status {
        400 => b"13",
        401 => b"16",
        403 => b"7",
        404 => b"12",
        429 | 502..=504 => b"14",
        _ => b"2",
    }
}
