//! The least that a native module costs: the hooks that Envoy requires, and nothing in them.

#[unsafe(no_mangle)]
extern "C" fn envoy_dynamic_module_on_program_init() -> *const std::ffi::c_char {
    c"v0.2.0".as_ptr()
}

/// Defines hooks that ignore their arguments.
macro_rules! hooks {
    ($result:literal: $($name:ident)+) => {$(
        #[unsafe(export_name = concat!("envoy_dynamic_module_on_http_filter_", stringify!($name)))]
        extern "C" fn $name() -> usize { $result }
    )+};
}

// Envoy takes a null pointer for an error.
hooks! { 1: config_new new }

// The status 0 continues the stream.
hooks! {
    0: config_destroy destroy request_headers request_body request_trailers response_headers response_body response_trailers
    stream_complete local_reply scheduled config_scheduled http_callout_done config_http_callout_done
    http_stream_headers http_stream_data http_stream_trailers http_stream_complete http_stream_reset
    config_http_stream_headers config_http_stream_data config_http_stream_trailers config_http_stream_complete
    config_http_stream_reset downstream_above_write_buffer_high_watermark downstream_below_write_buffer_low_watermark
}
