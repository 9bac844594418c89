//! The entry points that Envoy resolves by their names in `abi.h`.
//!
//! Envoy holds a reference to a [`StreamHandle`] from `on_http_filter_new` to
//! `on_http_filter_destroy`. Each hook takes its own reference, because sending a response may
//! destroy the stream.

use std::ffi::{CStr, c_char, c_void};
use std::ptr;
use std::sync::Arc;

use idempotency::worker::host::{Action, Direction};
use idempotency::worker::{ExchangeId, Worker};

use crate::abi::{
    Buffer, CONTINUE, Config, Filter, STOP, STOP_ALL_AND_WATERMARK, STOP_AND_WATERMARK,
};
use crate::host::Envoy;
use crate::logging;
use crate::panics::{self, catch_panic};
use crate::plugin::Plugin;
use crate::stream_handle::StreamHandle;
use crate::tasks::run_tasks;

/// The ABI version of the declarations. Envoy logs it.
const ABI_VERSION: &CStr = c"v0.2.0";

#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_program_init() -> *const c_char {
    logging::start();
    panics::install_hook();
    #[cfg(asan)]
    crate::asan::use_after_free_if_asked();
    ABI_VERSION.as_ptr()
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_config_new(
    config: Config,
    name: Buffer,
    json: Buffer,
) -> *const c_void {
    // SAFETY: Envoy lends the name for this call.
    let name = unsafe { name.bytes() };
    // SAFETY: Envoy lends the configuration's text for this call.
    let json = unsafe { json.bytes() };

    let opened = catch_panic("config_new", || {
        Plugin::open(config, &String::from_utf8_lossy(name), json)
            .inspect_err(|error| log::error!("{error}"))
    });
    match opened {
        Some(Ok(plugin)) => Box::into_raw(Box::new(plugin)).cast(),
        Some(Err(_)) | None => ptr::null(),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_config_destroy(plugin: *mut Plugin) {
    // SAFETY: `…_config_new` allocated the box, and Envoy no longer uses it.
    drop(unsafe { Box::from_raw(plugin) });
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_new(
    plugin: &Plugin,
    filter: Filter,
) -> *const StreamHandle {
    // Never null: Envoy would pass that to the other hooks. A cell without a worker refuses the
    // request.
    let cell = catch_panic("filter_new", || plugin.cell_of(filter)).flatten();
    Arc::into_raw(StreamHandle::new(filter, cell.unwrap_or_default()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn envoy_dynamic_module_on_http_filter_destroy(stream: *const StreamHandle) {
    // SAFETY: `…_filter_new` created this reference, and Envoy no longer uses it.
    let stream = unsafe { Arc::from_raw(stream) };
    stream.is_destroyed.set(true);

    // Only a stream that ended without `…_stream_complete` still has an exchange.
    if stream.exchange.get().is_some() {
        stream.enter("destroy", |worker| stream.forget(worker));
    }
}

/// Defines stream hooks. Each holds a reference to the stream until it returns.
macro_rules! stream_hooks {
    ($(fn $name:ident($stream:ident $(, $argument:ident: $type:ty)*) $(-> $result:ty)? $body:block)*) => {$(
        #[unsafe(no_mangle)]
        pub unsafe extern "C" fn $name(_: Filter, $stream: *const StreamHandle $(, $argument: $type)*) $(-> $result)? {
            // SAFETY: `…_filter_new` created the `Arc`, and Envoy still holds its reference.
            let $stream = &unsafe {
                Arc::increment_strong_count($stream);
                Arc::from_raw($stream)
            };
            $body
        }
    )*};
}

// After a panic, a request is refused and a response continues. The claim's lease then expires.
stream_hooks! {
    fn envoy_dynamic_module_on_http_filter_request_headers(stream, end: bool) -> u32 {
        #[cfg(any(test, feature = "test-hooks"))]
        if let Some(place) = stream.header(crate::abi::REQUEST_HEADERS, "x-test-panic") {
            panics::PLANTED.set(Some(place));
        }
        let decided = stream.enter("request_headers", |worker| stream.begin(worker, end));
        decided.map_or_else(|| stream.refuse(), abi_status)
    }

    fn envoy_dynamic_module_on_http_filter_request_body(stream, end: bool) -> u32 {
        let decided = run_on_exchange(stream, "request_body", |worker, exchange| {
            stream.on_body(Direction::Request, |size| worker.on_request_body(exchange, size, end))
        });
        decided.unwrap_or_else(|| stream.refuse())
    }

    fn envoy_dynamic_module_on_http_filter_request_trailers(stream) -> u32 {
        run_on_exchange(stream, "request_trailers", Worker::on_request_trailers).unwrap_or_else(|| stream.refuse())
    }

    fn envoy_dynamic_module_on_http_filter_response_headers(stream, end: bool) -> u32 {
        let decided = run_on_exchange(stream, "response_headers", |worker, id| worker.on_response_head(id, end));
        decided.unwrap_or(CONTINUE)
    }

    fn envoy_dynamic_module_on_http_filter_response_body(stream, end: bool) -> u32 {
        let decided = run_on_exchange(stream, "response_body", |worker, exchange| {
            stream.on_body(Direction::Response, |size| worker.on_response_body(exchange, size, end))
        });
        decided.unwrap_or(CONTINUE)
    }

    fn envoy_dynamic_module_on_http_filter_response_trailers(stream) -> u32 {
        run_on_exchange(stream, "response_trailers", Worker::on_response_trailers).unwrap_or(CONTINUE)
    }

    fn envoy_dynamic_module_on_http_filter_stream_complete(stream) {
        let Some(exchange) = stream.exchange.get() else { return };
        stream.enter("stream_complete", |worker| {
            worker.on_close(exchange);
            worker.host().unregister_stream(stream);
        });
    }

    // A thread of this module has woken this one (see `worker_cell`). The stream only carries the
    // wake-up.
    fn envoy_dynamic_module_on_http_filter_scheduled(stream, _event: u64) {
        stream.cell.enter(|worker| {
            worker.host().is_scheduled = false;
            catch_panic("scheduled", || run_tasks(worker))
        });
    }
}

/// Runs on the main thread when a worker has queued callouts, or has tasks left and no stream.
#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_http_filter_config_scheduled(
    config: Config,
    plugin: &Plugin,
    number: u64,
) {
    plugin.on_main_thread(config, number);
}

/// Runs `act` on the stream's exchange, and returns its action as a status for Envoy. A stream
/// without an exchange continues. Returns `None` if the configuration was destroyed or `act`
/// panicked.
fn run_on_exchange(
    stream: &StreamHandle,
    hook: &str,
    act: impl FnOnce(&mut Worker<Envoy>, ExchangeId) -> Action,
) -> Option<u32> {
    let Some(exchange) = stream.exchange.get() else {
        return Some(CONTINUE);
    };
    stream
        .enter(hook, |worker| act(worker, exchange))
        .map(abi_status)
}

const fn abi_status(action: Action) -> u32 {
    match action {
        Action::Continue => CONTINUE,
        Action::Pause => STOP,
        Action::PauseAll => STOP_ALL_AND_WATERMARK,
        Action::PauseStreaming => STOP_AND_WATERMARK,
    }
}

/// Lets a local reply pass: Envoy shows each one to every filter. This hook and those below ignore
/// their arguments.
#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_http_filter_local_reply() -> u32 {
    CONTINUE
}

/// Refuses a per-route configuration, because routes choose their rule by their metadata.
#[unsafe(no_mangle)]
pub extern "C" fn envoy_dynamic_module_on_http_filter_per_route_config_new() -> *const c_void {
    log::error!(
        "the filter has no configuration for routes: give the route metadata in filter_metadata.idempotency"
    );
    ptr::null()
}

/// Envoy requires these hooks, but the module doesn't use them.
macro_rules! unused {
    ($($name:ident)+) => { $(#[unsafe(no_mangle)] pub extern "C" fn $name() {})+ };
}
unused! {
    envoy_dynamic_module_on_http_filter_downstream_above_write_buffer_high_watermark
    envoy_dynamic_module_on_http_filter_downstream_below_write_buffer_low_watermark
    envoy_dynamic_module_on_http_filter_http_callout_done
    envoy_dynamic_module_on_http_filter_http_stream_complete
    envoy_dynamic_module_on_http_filter_http_stream_data
    envoy_dynamic_module_on_http_filter_http_stream_headers
    envoy_dynamic_module_on_http_filter_http_stream_reset
    envoy_dynamic_module_on_http_filter_http_stream_trailers
    envoy_dynamic_module_on_http_filter_per_route_config_destroy
}
