//! The least that a proxy-wasm filter costs: every callback that the filter takes, and nothing in
//! them. With `--cfg holds` it also holds the request until its body is there, and the end of the
//! response for one callback, as every filter must that looks at a body before it forwards. With
//! `--cfg reads` it reads each part of a request and its response once. With `--cfg calls` it sends
//! the request itself (`callout.rs`).

#![no_std]

#[cfg(calls)]
mod callout;

const CONTINUE: u32 = 0;
const PAUSE: u32 = 1;
const HELD: u32 = if cfg!(any(holds, calls)) { PAUSE } else { CONTINUE };
const REQUEST_HEADERS: u32 = 0;
const RESPONSE_HEADERS: u32 = 2;
const RESPONSE_TRAILERS: u32 = 3;
const REQUEST_BODY: u32 = 0;
const RESPONSE_BODY: u32 = 1;

#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    core::arch::wasm32::unreachable()
}

#[link(wasm_import_module = "env")]
unsafe extern "C" {
    fn proxy_get_header_map_pairs(map: u32, data: *mut usize, size: *mut usize) -> u32;
    fn proxy_get_buffer_bytes(
        buffer: u32,
        start: usize,
        most: usize,
        data: *mut usize,
        size: *mut usize,
    ) -> u32;
}

/// Where the host puts what is read. The benchmark's messages are much smaller.
static mut READ: [[u8; 65_536]; 2] = [[0; 65_536]; 2];
/// The two places alternate, because a callout needs the headers and the body at once.
static mut PLACE: usize = 0;

fn read_map(map: u32) {
    if cfg!(reads) {
        // SAFETY: both results are writable.
        unsafe { proxy_get_header_map_pairs(map, &mut 0, &mut 0) };
    }
}

fn read_body(buffer: u32, size: usize) {
    if cfg!(reads) {
        // SAFETY: both results are writable.
        unsafe { proxy_get_buffer_bytes(buffer, 0, size, &mut 0, &mut 0) };
    }
}

fn held_until(end: bool) -> u32 {
    if end { CONTINUE } else { HELD }
}

#[unsafe(no_mangle)]
extern "C" fn proxy_abi_version_0_2_1() {}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_memory_allocate(_size: usize) -> usize {
    // SAFETY: a VM has one thread.
    unsafe {
        PLACE ^= 1;
        (&raw mut READ[PLACE]).addr()
    }
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_context_create(_id: u32, _root_id: u32) {}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_vm_start(_id: u32, _size: usize) -> bool {
    true
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_configure(_id: u32, _size: usize) -> bool {
    true
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_request_headers(_id: u32, _lines: usize, end: bool) -> u32 {
    read_map(REQUEST_HEADERS);
    held_until(end)
}
#[cfg(not(calls))]
#[unsafe(no_mangle)]
extern "C" fn proxy_on_request_body(_id: u32, size: usize, end: bool) -> u32 {
    read_body(REQUEST_BODY, size);
    held_until(end)
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_response_headers(_id: u32, _lines: usize, _end: bool) -> u32 {
    read_map(RESPONSE_HEADERS);
    CONTINUE
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_response_body(_id: u32, size: usize, end: bool) -> u32 {
    read_body(RESPONSE_BODY, size);
    held_until(end)
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_response_trailers(_id: u32, _lines: usize) -> u32 {
    read_map(RESPONSE_TRAILERS);
    CONTINUE
}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_log(_id: u32) {}
#[unsafe(no_mangle)]
extern "C" fn proxy_on_delete(_id: u32) {}
