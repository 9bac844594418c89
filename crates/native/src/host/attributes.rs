//! Reads the attributes that the worker names by their proxy-wasm paths.

use idempotency::http::retry_guard;
use idempotency::request::native_attributes::{CLAIMS_STATE, metadata_attribute};
use idempotency::worker::host::{HeaderMap, Host as _, HostError, StreamId};

use super::{Envoy, value_of};
use crate::abi::{self, Buffer};

const ROUTE_METADATA: &[u8] = b"idempotency";

impl Envoy {
    pub(super) fn read_attribute(
        &self,
        id: StreamId,
        path: &[&str],
    ) -> Result<Option<Vec<u8>>, HostError> {
        let filter = self.stream(id)?.filter;
        let number = |attribute| {
            let mut number = 0;
            // SAFETY: the stream is open, and `number` is writable.
            let is_there =
                unsafe { abi::http_filter_get_attribute_int(filter, attribute, &mut number) };
            is_there.then(|| number.to_le_bytes().to_vec())
        };
        let (source, namespace) = (abi::ROUTE_METADATA, Buffer::of(ROUTE_METADATA));
        Ok(match path {
            ["upstream", "request_attempt_count"] => number(abi::UPSTREAM_REQUEST_ATTEMPT_COUNT),
            ["response", "flags"] => number(abi::RESPONSE_FLAGS),
            ["filter_state", key] => {
                // SAFETY: the stream is open, and `value` is writable.
                value_of(|value| unsafe {
                    abi::http_get_filter_state_bytes(filter, Buffer::of(key), value)
                })
            }
            [
                "metadata",
                "filter_metadata",
                namespace @ retry_guard::NAMESPACE,
                key,
            ] => {
                let namespace = Buffer::of(namespace);
                // SAFETY: the stream is open, and `value` is writable.
                value_of(|value| unsafe {
                    abi::http_get_metadata_string(
                        filter,
                        abi::DYNAMIC_METADATA,
                        namespace,
                        Buffer::of(key),
                        value,
                    )
                })
            }
            ["metadata", ..] => {
                let claims = self.attribute(id, &["filter_state", CLAIMS_STATE])?;
                claims.and_then(|claims| metadata_attribute(&claims, path))
            }
            ["request", "headers", name] => {
                let headers = self.headers(id, HeaderMap::Request)?;
                let lines: Vec<_> = headers.lines(name).collect();
                (!lines.is_empty()).then(|| lines.join(&b","[..]))
            }
            // SAFETY: the stream is open, and `name` is writable.
            ["xds", "cluster_name"] => {
                value_of(|name| unsafe { abi::http_get_cluster_name(filter, name) })
            }
            // The worker requests the whole value only to see whether it exists.
            ["xds", "route_metadata", "filter_metadata", _] => {
                // Metadata is that of the route that Envoy chose last. If a filter has discarded that one, asking for the cluster
                // makes Envoy choose again.
                let mut cluster = Buffer::NONE;
                // SAFETY: the stream is open, and `cluster` is writable.
                unsafe { abi::http_get_cluster_name(filter, &mut cluster) };
                // SAFETY: the stream is open.
                let keys = unsafe { abi::http_get_metadata_keys_count(filter, source, namespace) };
                (keys > 0).then(Vec::new)
            }
            [
                "xds",
                "route_metadata",
                "filter_metadata",
                _,
                key @ ("off" | "false"),
            ] => {
                let (key, mut is_off) = (Buffer::of(key), false);
                // SAFETY: the stream is open, and `is_off` is writable.
                let is_there = unsafe {
                    abi::http_get_metadata_bool(filter, source, namespace, key, &mut is_off)
                };
                is_there.then(|| vec![u8::from(is_off)])
            }
            // SAFETY: the stream is open, and `value` is writable.
            ["xds", "route_metadata", "filter_metadata", _, key] => value_of(|value| unsafe {
                abi::http_get_metadata_string(filter, source, namespace, Buffer::of(key), value)
            }),
            _ => attribute_id(path).and_then(|attribute| {
                // SAFETY: the stream is open, and `value` is writable.
                value_of(|value| unsafe {
                    abi::http_filter_get_attribute_string(filter, attribute, value)
                })
            }),
        })
    }
}

/// Returns the id of a string attribute.
fn attribute_id(path: &[&str]) -> Option<u32> {
    Some(match path {
        ["request", "path"] => abi::REQUEST_PATH,
        ["request", "url_path"] => abi::REQUEST_URL_PATH,
        ["request", "host"] => abi::REQUEST_HOST,
        ["request", "scheme"] => abi::REQUEST_SCHEME,
        ["request", "method"] => abi::REQUEST_METHOD,
        ["request", "query"] => abi::REQUEST_QUERY,
        ["response", "code_details"] => abi::RESPONSE_CODE_DETAILS,
        ["connection", "subject_peer_certificate"] => abi::SUBJECT_PEER_CERTIFICATE,
        ["connection", "uri_san_peer_certificate"] => abi::URI_SAN_PEER_CERTIFICATE,
        ["connection", "sha256_peer_certificate_digest"] => abi::SHA256_PEER_CERTIFICATE_DIGEST,
        _ => return None,
    })
}
