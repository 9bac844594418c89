//! Allocates from AddressSanitizer, for `make native-asan`. Envoy's own `malloc` hides the sanitizer's.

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
