//! The likely causes of failures.

pub const NOT_COVERED: &str = "the filter is not in this route's chain, no rule in mode \"enforce\" covers the request, or the \
    server expects the key elsewhere (--key-header). Behind a load balancer: each pod has its own store";
pub const UNPROTECTED: &str = "the store is down, and on_store_error is \"allow\"";
pub const MARKED_YET_RAN: &str = "the response is marked as a replay: either the service ran behind it, or --distinct or \
    --count also changes without an execution";
pub const PROXY_RETRIES: &str = "a proxy between the filter and the service retries by itself (retry_on: 5xx, or a mesh's \
    retries), or --count also counts something else";
pub const NOT_KEPT: &str =
    "the response was not stored: it is too large, or its status is not among replay_statuses";
pub const CALL_NOT_KEPT: &str = "the Lua filter that the Wasm module needs for gRPC replays is missing, or the response was too large to be stored";
pub const ALTERED: &str =
    "the server stores only a part of the response, or something in front of it changes responses";
pub const KEY_IGNORED: &str = "the server recognises requests by something else than this key (--key-header), or a cache answers";
pub const BODY_IGNORED: &str = "the fingerprint leaves out the body (fingerprint.body: false), or covers only some fields \
    (fingerprint.body.include). If that is intended, give --config";
pub const QUERY_IGNORED: &str =
    "the fingerprint leaves out the query, or something in front of the server removes it";
pub const CHANGE_RUNS: &str =
    "the server takes a changed request for a new one, or each pod has its own store";
pub const KEY_OPTIONAL: &str = "the key is optional (missing_key: \"pass\"), so a client that forgets it is not protected. If that is intended, give \
    --config or --skip missing-key";
pub const BAD_KEY_IGNORED: &str =
    "the server ignores a key that it can't use, and doesn't refuse the request";
pub const SHARED_SCOPE: &str = "all callers share their keys (scope: \"shared\"), or the scope doesn't depend on the header of \
    --other-caller";
pub const REFUSED_YET_RAN: &str =
    "the service ran behind the refusal, or --count also counts something else";
pub const OWN_STORES: &str = "each pod has its own store (store.shared_data), the proxies differ in Redis, namespace or scope, \
    or this one lacks the filter";
pub const OTHER_FINGERPRINT: &str =
    "the proxies differ in their fingerprint, or one of them rewrites the request";
pub const RELEASED: &str = "the server frees the key when the client disconnects (on_unknown: \"release\"), or each pod has its \
    own store";
pub const NO_RESULT: &str =
    "the server doesn't finish the record of a request whose client has gone";
pub const NOT_ATOMIC: &str = "each pod has its own store, or the server doesn't claim the key atomically before it runs the request";
pub const OTHER_RULE: &str = "the proxy has another rule for this request than --config";
