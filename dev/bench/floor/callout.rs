//! The least that a direct execution does: it sends the request as a callout, and answers with the
//! body of the response.

use super::{PAUSE, REQUEST_BODY, REQUEST_HEADERS, proxy_get_buffer_bytes, proxy_get_header_map_pairs};

const CALLOUT_HEADERS: u32 = 6;
const CALLOUT_BODY: u32 = 4;
const CLUSTER: &str = "origin";
const TIMEOUT_MS: u32 = 20_000;
const NO_GRPC_STATUS: i32 = -1;
/// A header map with no entries.
static EMPTY: [u8; 4] = [0; 4];

#[link(wasm_import_module = "env")]
unsafe extern "C" {
    fn proxy_http_call(
        cluster: *const u8,
        cluster_size: usize,
        headers: usize,
        headers_size: usize,
        body: usize,
        body_size: usize,
        trailers: *const u8,
        trailers_size: usize,
        timeout_ms: u32,
        token: *mut usize,
    ) -> u32;
    fn proxy_set_effective_context(id: u32) -> u32;
    fn proxy_send_local_response(
        status: u32,
        details: usize,
        details_size: usize,
        body: usize,
        body_size: usize,
        headers: *const u8,
        headers_size: usize,
        grpc_status: i32,
    ) -> u32;
}

/// More than the callouts that can start while one is running.
const PLACES: usize = 65_536;
/// The stream that waits for each callout, by its token.
static mut STREAMS: [u32; PLACES] = [0; PLACES];

#[unsafe(no_mangle)]
extern "C" fn proxy_on_request_body(id: u32, size: usize, end: bool) -> u32 {
    if end {
        let (mut headers, mut headers_size, mut body, mut token) = (0, 0, 0, 0);
        // SAFETY: all results are writable, and a VM has one thread.
        unsafe {
            proxy_get_header_map_pairs(REQUEST_HEADERS, &mut headers, &mut headers_size);
            proxy_get_buffer_bytes(REQUEST_BODY, 0, size, &mut body, &mut 0);
            proxy_http_call(
                CLUSTER.as_ptr(),
                CLUSTER.len(),
                headers,
                headers_size,
                body,
                size,
                EMPTY.as_ptr(),
                EMPTY.len(),
                TIMEOUT_MS,
                &mut token,
            );
            STREAMS[token % PLACES] = id;
        }
    }
    PAUSE
}

#[unsafe(no_mangle)]
extern "C" fn proxy_on_http_call_response(
    _id: u32,
    token: usize,
    lines: usize,
    size: usize,
    _trailers: usize,
) {
    let (status, mut body) = (if lines == 0 { 502 } else { 200 }, 0);
    // SAFETY: all results are writable, and a VM has one thread.
    unsafe {
        proxy_get_header_map_pairs(CALLOUT_HEADERS, &mut 0, &mut 0);
        proxy_get_buffer_bytes(CALLOUT_BODY, 0, size, &mut body, &mut 0);
        proxy_set_effective_context(STREAMS[token % PLACES]);
        proxy_send_local_response(status, 0, 0, body, size, EMPTY.as_ptr(), EMPTY.len(), NO_GRPC_STATUS);
    }
}
