//! The entry points through which a callout's response arrives, on Envoy's main thread.
//!
//! Envoy ends each callout with `…_complete` or `…_reset`, unless it destroys the configuration
//! first. An error of its own before the head, such as a timeout, arrives as a complete response.

use std::slice;

use idempotency::http::headers::HeaderBlock;

use crate::abi::{Buffer, Config, Line};
use crate::plugin::Plugin;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_config_http_stream_headers(
    config: Config,
    plugin: &Plugin,
    id: u64,
    lines: *const Line,
    count: usize,
    _end: bool,
) {
    plugin.callouts.receive(config, id, |response| {
        // SAFETY: Envoy lends the lines for this call.
        response.head = Some(unsafe { copy_lines(lines, count) });
        true
    });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_config_http_stream_data(
    config: Config,
    plugin: &Plugin,
    id: u64,
    chunks: *const Buffer,
    count: usize,
    _end: bool,
) {
    plugin.callouts.receive(config, id, |response| {
        // SAFETY: Envoy lends the chunks for this call.
        unsafe {
            borrow_array(chunks, count)
                .iter()
                .all(|chunk| response.push(chunk.bytes()))
        }
    });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_config_http_stream_trailers(
    config: Config,
    plugin: &Plugin,
    id: u64,
    lines: *const Line,
    count: usize,
) {
    plugin.callouts.receive(config, id, |response| {
        // SAFETY: Envoy lends the lines for this call.
        response.trailers = Some(unsafe { copy_lines(lines, count) });
        true
    });
}

#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_http_filter_config_http_stream_complete(
    _config: Config,
    plugin: &Plugin,
    id: u64,
) {
    plugin.callouts.complete(id);
}

#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_http_filter_config_http_stream_reset(
    _config: Config,
    plugin: &Plugin,
    id: u64,
    _reason: u32,
) {
    plugin.callouts.fail(id);
}

/// Borrows an array of Envoy, whose pointer may be null if it is empty.
///
/// # Safety
/// Envoy must have passed both to the current hook.
const unsafe fn borrow_array<'a, T>(first: *const T, count: usize) -> &'a [T] {
    if count == 0 {
        return &[];
    }

    // SAFETY: the array is valid until the hook returns.
    unsafe { slice::from_raw_parts(first, count) }
}

/// Copies an array of Envoy's header lines.
///
/// # Safety
/// As for [`borrow_array`].
unsafe fn copy_lines(lines: *const Line, count: usize) -> HeaderBlock {
    // SAFETY: names and values are valid for as long as their array.
    unsafe {
        HeaderBlock::from_pairs(
            borrow_array(lines, count)
                .iter()
                .map(|line| (line.name.bytes(), line.value.bytes())),
        )
    }
}
