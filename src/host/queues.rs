//! Keeps the queues of a VM that has trapped from its successor.
//!
//! A queue outlives its VM, and a body reader in another VM may still report there. Envoy then
//! calls the next VM with the id that the queue's root had. That id may now be a stream's, for
//! which the proxy-wasm crate panics. `build.rs` makes Envoy call the wrapper below instead.

use proxy_wasm::hostcalls as sdk;

use super::roots;

// SAFETY: the linker resolves this to the crate's safe function, which has this signature.
unsafe extern "C" {
    safe fn __real_proxy_on_queue_ready(context: u32, queue: u32);
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_proxy_on_queue_ready(context: u32, queue: u32) {
    if roots::has_ended(context) {
        discard_item(queue)
    } else {
        __real_proxy_on_queue_ready(context, queue)
    }
}

/// Frees an item that no worker waits for. It may be a whole request body.
pub fn discard_item(queue: u32) {
    let _ = sdk::dequeue_shared_queue(queue);
}
