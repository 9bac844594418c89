//! Envoy's C ABI for modules: the part of `source/extensions/dynamic_modules/abi/abi.h` that this
//! module uses, in that file's order.
//!
//! Functions newer than Envoy 1.38 are resolved at run time, or older versions would fail with only
//! a missing symbol name.

use std::ffi::c_void;
use std::ptr;

/// `envoy_dynamic_module_type_envoy_buffer` and `…_module_buffer`: bytes lent for a call, by either
/// side.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Buffer {
    pointer: *const u8,
    length: usize,
}

impl Buffer {
    /// The null buffer. Setting a header to it removes the header.
    pub const NONE: Self = Self {
        pointer: ptr::null(),
        length: 0,
    };

    /// Lends bytes to Envoy.
    pub fn from_bytes(bytes: &(impl AsRef<[u8]> + ?Sized)) -> Self {
        Self {
            pointer: bytes.as_ref().as_ptr(),
            length: bytes.as_ref().len(),
        }
    }

    /// Whether there is a value, which may be empty.
    pub const fn is_some(&self) -> bool {
        !self.pointer.is_null()
    }

    /// Borrows the buffer's bytes.
    ///
    /// # Safety
    /// Envoy must have filled the buffer in the current hook, and its source must be unchanged
    /// since.
    pub const unsafe fn bytes<'a>(self) -> &'a [u8] {
        if self.length == 0 {
            return &[];
        }
        // SAFETY: Envoy's buffers are valid for their length, until the hook returns or a setter
        // changes them.
        unsafe { std::slice::from_raw_parts(self.pointer, self.length) }
    }
}

/// One header, as a name and a value: `envoy_dynamic_module_type_envoy_http_header` and
/// `…_module_http_header`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Line {
    pub name: Buffer,
    pub value: Buffer,
}

impl Line {
    /// Lends a header to Envoy.
    pub fn from_pair((name, value): (&[u8], &[u8])) -> Self {
        Self {
            name: Buffer::from_bytes(name),
            value: Buffer::from_bytes(value),
        }
    }
}

/// `envoy_dynamic_module_type_http_header_type`.
pub const REQUEST_HEADERS: u32 = 0;
pub const REQUEST_TRAILERS: u32 = 1;
pub const RESPONSE_HEADERS: u32 = 2;
pub const RESPONSE_TRAILERS: u32 = 3;

/// How to ask Envoy for the body of one direction.
#[derive(Clone, Copy)]
pub struct Body {
    /// The `envoy_dynamic_module_type_http_body_type` of the buffered part.
    pub buffered: u32,
    /// The `envoy_dynamic_module_type_http_body_type` of the part that was just received.
    pub received: u32,
    /// Tests whether both parts are the same.
    pub are_same: unsafe extern "C" fn(Filter) -> bool,
}

pub const REQUEST_BODY: Body = Body {
    buffered: 1,
    received: 0,
    are_same: http_received_buffered_request_body,
};
pub const RESPONSE_BODY: Body = Body {
    buffered: 3,
    received: 2,
    are_same: http_received_buffered_response_body,
};

/// `envoy_dynamic_module_type_on_http_filter_…_status` for headers, bodies and trailers. Envoy
/// buffers a stopped body.
pub const CONTINUE: u32 = 0;
pub const STOP: u32 = 1;
/// For bodies only.
pub const STOP_AND_WATERMARK: u32 = 2;
/// For headers only.
pub const STOP_ALL_AND_WATERMARK: u32 = 4;

/// `envoy_dynamic_module_type_metadata_source`.
pub const DYNAMIC_METADATA: u32 = 0;
pub const ROUTE_METADATA: u32 = 1;
pub const CLUSTER_METADATA: u32 = 2;

/// `envoy_dynamic_module_type_filter_state_life_span`, which outlives an internal redirect, and
/// `…_stream_sharing`.
pub const WHOLE_REQUEST: u32 = 1;
pub const NOT_SHARED: u32 = 0;

/// `envoy_dynamic_module_type_attribute_id`.
pub const REQUEST_PATH: u32 = 0;
pub const REQUEST_URL_PATH: u32 = 1;
pub const REQUEST_HOST: u32 = 2;
pub const REQUEST_SCHEME: u32 = 3;
pub const REQUEST_METHOD: u32 = 4;
pub const REQUEST_QUERY: u32 = 11;
pub const RESPONSE_CODE_DETAILS: u32 = 16;
pub const RESPONSE_FLAGS: u32 = 17;
pub const SUBJECT_PEER_CERTIFICATE: u32 = 33;
pub const URI_SAN_PEER_CERTIFICATE: u32 = 37;
pub const SHA256_PEER_CERTIFICATE_DIGEST: u32 = 38;
pub const UPSTREAM_REQUEST_ATTEMPT_COUNT: u32 = 53;

/// A subset of `envoy_dynamic_module_type_http_callout_init_result`.
pub const CALLOUT_IS_SENT: u32 = 0;
pub const CLUSTER_IS_UNKNOWN: u32 = 2;

/// `envoy_dynamic_module_type_http_filter_config_envoy_ptr`: a filter's configuration in Envoy.
#[repr(transparent)]
#[derive(Debug, Clone, Copy)]
pub struct Config(*mut c_void);

/// `envoy_dynamic_module_type_http_filter_envoy_ptr`: the filter of one stream in Envoy.
#[repr(transparent)]
#[derive(Debug, Clone, Copy)]
pub struct Filter(*mut c_void);

/// `envoy_dynamic_module_type_http_filter_scheduler_module_ptr`, and
/// `…_config_scheduler_module_ptr`.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct SchedulerPointer(*mut c_void);

/// Declares functions of Envoy under their names without `envoy_dynamic_module_callback_`.
macro_rules! callbacks {
    ($($(#[$note:meta])* $safety:ident fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        unsafe extern "C" {$(
            $(#[$note])*
            #[link_name = concat!("envoy_dynamic_module_callback_", stringify!($name))]
            pub $safety fn $name($($argument: $type),*) $(-> $result)?;
        )*}
    };
}

callbacks! {
    // Common callbacks.
    safe fn log(level: u32, message: Buffer);
    safe fn log_enabled(level: u32) -> bool;
    /// On the main thread only.
    safe fn get_concurrency() -> u32;

    // Metrics callbacks. `count` is the number of labels, and `id` is an output.
    unsafe fn http_filter_config_define_counter(
        config: Config, name: Buffer, labels: *const Buffer, count: usize, id: *mut usize
    ) -> u32;
    unsafe fn http_filter_config_define_gauge(
        config: Config, name: Buffer, labels: *const Buffer, count: usize, id: *mut usize
    ) -> u32;
    unsafe fn http_filter_config_define_histogram(
        config: Config, name: Buffer, labels: *const Buffer, count: usize, id: *mut usize
    ) -> u32;

    // HTTP header and trailer callbacks.
    unsafe fn http_get_header(
        filter: Filter, kind: u32, name: Buffer, value: *mut Buffer, index: usize, count: *mut usize
    ) -> bool;
    unsafe fn http_get_headers_size(filter: Filter, kind: u32) -> usize;
    unsafe fn http_get_headers(filter: Filter, kind: u32, lines: *mut Line) -> bool;
    unsafe fn http_add_header(filter: Filter, kind: u32, name: Buffer, value: Buffer) -> bool;
    unsafe fn http_set_header(filter: Filter, kind: u32, name: Buffer, value: Buffer) -> bool;

    // HTTP local response callbacks.
    unsafe fn http_send_response(
        filter: Filter, status: u32, lines: *const Line, count: usize, body: Buffer, details: Buffer
    );

    unsafe fn http_send_response_headers(filter: Filter, lines: *const Line, count: usize, end: bool);
    unsafe fn http_send_response_data(filter: Filter, data: Buffer, end: bool);
    unsafe fn http_send_response_trailers(filter: Filter, lines: *const Line, count: usize);

    // HTTP request and response body callbacks.
    unsafe fn http_get_body_size(filter: Filter, kind: u32) -> usize;
    unsafe fn http_get_body_chunks(filter: Filter, kind: u32, chunks: *mut Buffer) -> bool;
    unsafe fn http_get_body_chunks_size(filter: Filter, kind: u32) -> usize;
    unsafe fn http_received_buffered_request_body(filter: Filter) -> bool;
    unsafe fn http_received_buffered_response_body(filter: Filter) -> bool;

    // Metadata callbacks.
    unsafe fn http_get_metadata_string(
        filter: Filter, source: u32, namespace: Buffer, key: Buffer, value: *mut Buffer
    ) -> bool;
    unsafe fn http_get_metadata_bool(
        filter: Filter, source: u32, namespace: Buffer, key: Buffer, value: *mut bool
    ) -> bool;
    unsafe fn http_get_metadata_keys_count(filter: Filter, source: u32, namespace: Buffer) -> usize;

    // Filter state callbacks.
    unsafe fn http_set_filter_state_bytes(filter: Filter, key: Buffer, value: Buffer) -> bool;
    unsafe fn http_get_filter_state_bytes(filter: Filter, key: Buffer, value: *mut Buffer) -> bool;

    // HTTP callouts of a configuration, on the main thread only.
    unsafe fn http_filter_config_start_http_stream(
        config: Config, id: *mut u64, cluster: Buffer, lines: *const Line, count: usize, body: Buffer, end: bool, milliseconds: u64
    ) -> u32;
    unsafe fn http_filter_config_reset_http_stream(config: Config, id: u64);

    // HTTP filter scheduler callbacks.
    unsafe fn http_filter_config_scheduler_new(config: Config) -> SchedulerPointer;
    unsafe fn http_filter_config_scheduler_delete(scheduler: SchedulerPointer);
    unsafe fn http_filter_config_scheduler_commit(scheduler: SchedulerPointer, event: u64);
    unsafe fn http_filter_scheduler_new(filter: Filter) -> SchedulerPointer;
    unsafe fn http_filter_scheduler_commit(scheduler: SchedulerPointer, event: u64);
    unsafe fn http_filter_scheduler_delete(scheduler: SchedulerPointer);

    // Misc callbacks for HTTP filters.
    unsafe fn http_filter_get_attribute_string(filter: Filter, attribute: u32, value: *mut Buffer) -> bool;
    unsafe fn http_filter_get_attribute_int(filter: Filter, attribute: u32, value: *mut u64) -> bool;
    unsafe fn http_filter_continue_decoding(filter: Filter);
    unsafe fn http_filter_continue_encoding(filter: Filter);
    unsafe fn http_filter_get_worker_index(filter: Filter) -> u32;

    // Cluster callbacks.
    unsafe fn http_get_cluster_name(filter: Filter, name: *mut Buffer) -> bool;
}

/// Defines a metric.
pub type Define = unsafe extern "C" fn(Config, Buffer, *const Buffer, usize, *mut usize) -> u32;
/// Adds to a metric, or records a sample of it.
pub type Change = unsafe extern "C" fn(Config, usize, *const Buffer, usize, u64) -> u32;
/// Sets filter state: its key, value, life span and sharing.
pub type SetState = unsafe extern "C" fn(Filter, Buffer, Buffer, u32, u32) -> bool;

/// Resolves an optional Envoy callback by its name without `envoy_dynamic_module_callback_`.
///
/// # Safety
/// `F` is the type of a pointer to that function.
pub unsafe fn look_up<F>(name: &str) -> Option<F> {
    let name = format!("envoy_dynamic_module_callback_{name}\0");
    // SAFETY: the name ends with a NUL.
    let found = unsafe { crate::dlsym(libc::RTLD_DEFAULT, name.as_ptr().cast()) };
    if found.is_null() {
        return None;
    }

    // SAFETY: the caller guarantees that the symbol is an `F`.
    Some(unsafe { std::mem::transmute_copy(&found) })
}

/// Posts events to an Envoy thread from any thread. Envoy drops them once the target is destroyed.
pub struct Scheduler {
    pointer: SchedulerPointer,
    commit: unsafe extern "C" fn(SchedulerPointer, u64),
    delete: unsafe extern "C" fn(SchedulerPointer),
}

impl Scheduler {
    /// Creates a scheduler for an open stream. Must run on the stream's thread.
    pub fn for_filter(filter: Filter) -> Self {
        Self {
            // SAFETY: the caller guarantees that the stream is open.
            pointer: unsafe { http_filter_scheduler_new(filter) },
            commit: http_filter_scheduler_commit,
            delete: http_filter_scheduler_delete,
        }
    }

    /// Creates a scheduler for the main thread while the configuration loads.
    pub fn for_main_thread(config: Config) -> Self {
        Self {
            // SAFETY: the caller guarantees that the configuration is loading.
            pointer: unsafe { http_filter_config_scheduler_new(config) },
            commit: http_filter_config_scheduler_commit,
            delete: http_filter_config_scheduler_delete,
        }
    }

    /// Posts `event` to `on_http_filter_scheduled` or `on_http_filter_config_scheduled`.
    pub fn post(&self, event: u64) {
        // SAFETY: the scheduler lives until it is dropped.
        unsafe { (self.commit)(self.pointer, event) };
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        // SAFETY: this is its only owner.
        unsafe { (self.delete)(self.pointer) };
    }
}
