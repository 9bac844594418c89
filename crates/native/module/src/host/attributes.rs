//! Reads the attributes that the worker names by their proxy-wasm paths.

use idempotency::http::retry_guard;
use idempotency::request::native_attributes::{CLAIMS_STATE, metadata_attribute};
use idempotency::worker::host::{HeaderMap, Host as _, HostError, StreamId};

use super::{Envoy, copy_from_getter};
use crate::abi::{self, Buffer, Filter};

const ROUTE_NAMESPACE: &str = "idempotency";

impl Envoy {
    /// Reads the attribute at a proxy-wasm path with the matching getter of the native ABI, and
    /// encodes it as proxy-wasm does. Returns `None` if it is absent, or the path unknown.
    pub(super) fn read_attribute(
        &self,
        id: StreamId,
        path: &[&str],
    ) -> Result<Option<Vec<u8>>, HostError> {
        let filter = self.stream(id)?.filter;

        Ok(match path {
            ["upstream", "request_attempt_count"] => {
                integer_attribute(filter, abi::UPSTREAM_REQUEST_ATTEMPT_COUNT)
            }
            ["response", "flags"] => integer_attribute(filter, abi::RESPONSE_FLAGS),
            ["filter_state", key] => filter_state(filter, key),
            ["metadata", "filter_metadata", retry_guard::NAMESPACE, key] => {
                metadata_string(filter, abi::DYNAMIC_METADATA, retry_guard::NAMESPACE, key)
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
            ["xds", "cluster_name"] => cluster_name(filter),
            ["xds", "cluster_metadata", "filter_metadata", namespace, key] => {
                metadata_bool(filter, abi::CLUSTER_METADATA, namespace, key)
            }
            // The worker requests the whole value only to see whether it exists.
            ["xds", "route_metadata", "filter_metadata", _] => {
                has_route_metadata(filter).then(Vec::new)
            }
            path if path == retry_guard::GUARDED_MARK => metadata_string(
                filter,
                abi::ROUTE_METADATA,
                retry_guard::NAMESPACE,
                retry_guard::GUARDED,
            ),
            ["xds", "route_metadata", "filter_metadata", _, key] => match *key {
                "off" | "false" => metadata_bool(filter, abi::ROUTE_METADATA, ROUTE_NAMESPACE, key),
                _ => metadata_string(filter, abi::ROUTE_METADATA, ROUTE_NAMESPACE, key),
            },
            _ => attribute_id(path).and_then(|attribute| string_attribute(filter, attribute)),
        })
    }
}

// Each of these getters needs the filter of an open stream.

fn integer_attribute(filter: Filter, attribute: u32) -> Option<Vec<u8>> {
    let mut number = 0;
    // SAFETY: the stream is open, and `number` is writable.
    let is_there = unsafe { abi::http_filter_get_attribute_int(filter, attribute, &mut number) };
    is_there.then(|| number.to_le_bytes().to_vec())
}

fn string_attribute(filter: Filter, attribute: u32) -> Option<Vec<u8>> {
    // SAFETY: the stream is open, and `value` is writable.
    copy_from_getter(|value| unsafe {
        abi::http_filter_get_attribute_string(filter, attribute, value)
    })
}

fn filter_state(filter: Filter, key: &str) -> Option<Vec<u8>> {
    let key = Buffer::from_bytes(key);
    // SAFETY: the stream is open, and `value` is writable.
    copy_from_getter(|value| unsafe { abi::http_get_filter_state_bytes(filter, key, value) })
}

fn cluster_name(filter: Filter) -> Option<Vec<u8>> {
    // SAFETY: the stream is open, and `name` is writable.
    copy_from_getter(|name| unsafe { abi::http_get_cluster_name(filter, name) })
}

fn metadata_string(filter: Filter, source: u32, namespace: &str, key: &str) -> Option<Vec<u8>> {
    let namespace = Buffer::from_bytes(namespace);
    let key = Buffer::from_bytes(key);
    // SAFETY: the stream is open, and `value` is writable.
    copy_from_getter(|value| unsafe {
        abi::http_get_metadata_string(filter, source, namespace, key, value)
    })
}

fn metadata_bool(filter: Filter, source: u32, namespace: &str, key: &str) -> Option<Vec<u8>> {
    let namespace = Buffer::from_bytes(namespace);
    let key = Buffer::from_bytes(key);
    let mut value = false;
    // SAFETY: the stream is open, and `value` is writable.
    let is_there =
        unsafe { abi::http_get_metadata_bool(filter, source, namespace, key, &mut value) };
    is_there.then(|| vec![u8::from(value)])
}

/// Whether the route has metadata for this filter. Asking may make Envoy choose the route again.
fn has_route_metadata(filter: Filter) -> bool {
    // Metadata is that of the route that Envoy chose last. If a filter has discarded that one,
    // asking for the cluster makes Envoy choose again.
    let mut cluster = Buffer::NONE;
    // SAFETY: the stream is open, and `cluster` is writable.
    unsafe { abi::http_get_cluster_name(filter, &mut cluster) };

    let namespace = Buffer::from_bytes(ROUTE_NAMESPACE);
    // SAFETY: the stream is open.
    let keys = unsafe { abi::http_get_metadata_keys_count(filter, abi::ROUTE_METADATA, namespace) };
    keys > 0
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
