//! Lets callbacks return [`Action::PauseAll`] and [`Action::PauseStreaming`], which the proxy-wasm
//! crate's `Action` lacks.
//!
//! `build.rs` makes Envoy call the wrappers below in place of the crate's exports.

use std::cell::Cell;

use proxy_wasm::types;

use crate::worker::host::Action;

/// Envoy's `FilterHeadersStatus`.
const STOP_ALL_ITERATION_AND_WATERMARK: u32 = 4;
/// Envoy's `FilterDataStatus`.
const STOP_ITERATION_AND_WATERMARK: u32 = 2;

thread_local! {
    /// The status on which the running callback has decided, if the crate lacks it.
    static STATUS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Returns the action for a header callback to return. For `PauseAll`, which the crate can't
/// express, also sets `STATUS`, which the wrapper gives to Envoy in its place.
pub fn set_head_action(action: Action) -> types::Action {
    STATUS.set((action == Action::PauseAll).then_some(STOP_ALL_ITERATION_AND_WATERMARK));
    to_sdk_action(action)
}

/// Returns the action for a response body callback to return. For `PauseStreaming`, which the crate
/// can't express, also sets `STATUS`, which the wrapper gives to Envoy in its place.
pub fn set_response_body_action(action: Action) -> types::Action {
    STATUS.set((action == Action::PauseStreaming).then_some(STOP_ITERATION_AND_WATERMARK));
    to_sdk_action(action)
}

/// Converts an action to the crate's type, in which all kinds of pause are the same.
pub const fn to_sdk_action(action: Action) -> types::Action {
    match action {
        Action::Continue => types::Action::Continue,
        Action::Pause | Action::PauseAll | Action::PauseStreaming => types::Action::Pause,
    }
}

// SAFETY: the linker resolves these to the crate's safe functions, which have this signature.
unsafe extern "C" {
    safe fn __real_proxy_on_request_headers(context: u32, lines: usize, end: bool)
    -> types::Action;
    safe fn __real_proxy_on_response_headers(
        context: u32,
        lines: usize,
        end: bool,
    ) -> types::Action;
    safe fn __real_proxy_on_response_body(context: u32, size: usize, end: bool) -> types::Action;
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_proxy_on_request_headers(context: u32, lines: usize, end: bool) -> u32 {
    take_status(__real_proxy_on_request_headers(context, lines, end))
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_proxy_on_response_headers(context: u32, lines: usize, end: bool) -> u32 {
    take_status(__real_proxy_on_response_headers(context, lines, end))
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_proxy_on_response_body(context: u32, size: usize, end: bool) -> u32 {
    take_status(__real_proxy_on_response_body(context, size, end))
}

/// Returns the status for Envoy: the one that the callback has left in `STATUS`, or else `action`.
fn take_status(action: types::Action) -> u32 {
    STATUS.take().unwrap_or(action as u32)
}
