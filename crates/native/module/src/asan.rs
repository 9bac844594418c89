//! Allocates from AddressSanitizer, for `make native-asan`. Envoy's own `malloc` hides the
//! sanitizer's.

use std::alloc::{GlobalAlloc, Layout};

unsafe extern "C" {
    safe fn __interceptor_memalign(align: usize, size: usize) -> *mut u8;
    fn __interceptor_free(block: *mut u8);
}

#[global_allocator]
static ALLOCATOR: Sanitizer = Sanitizer;
struct Sanitizer;

// SAFETY: both functions keep the contracts of `memalign` and `free`.
unsafe impl GlobalAlloc for Sanitizer {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        __interceptor_memalign(layout.align(), layout.size())
    }

    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the block comes from `alloc`.
        unsafe { __interceptor_free(block) }
    }
}

/// Shows that the sanitizer sees this module's memory.
pub fn use_after_free_if_asked() {
    if std::env::var_os("IDEMPOTENCY_USE_AFTER_FREE").is_some() {
        let freed = std::hint::black_box(std::ptr::from_ref(&*Box::new(0_u8)));
        // SAFETY: none, on purpose.
        log::info!("read after it was freed: {}", unsafe {
            freed.read_volatile()
        });
    }
}
