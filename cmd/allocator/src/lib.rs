//! The memory allocator (mimalloc) of every program that links this crate.
//!
//! A request often frees memory on another thread than the one that allocated it. mimalloc handles
//! this with a tenth less processor time than the system's allocator.
//!
//! This is a crate of its own because every allocation passes through this code. The programs' own crates are
//! compiled without optimization (docs/decisions/0014).

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// mimalloc's option `purge_delay`, in milliseconds. Its Rust interface has no name for it.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Keeps freed memory for a moment before it goes back to the system. With mimalloc's 10 ms, each commit and step
/// faults its buffers in again. Call this before the first thread starts. `MIMALLOC_PURGE_DELAY` overrides it.
#[allow(unsafe_code, reason = "options are set through mimalloc's C interface")]
pub fn delay_purges() {
    // SAFETY: the call stores a number in a static table, and checks the option's range itself.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, 500) }
}

/// Forbids huge pages before the first allocation, which the Rust runtime makes before `main`.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "the loader runs the functions of this section before `main`")]
#[used]
// SAFETY: the function only makes a system call, which needs nothing of the runtime.
#[unsafe(link_section = ".init_array")]
static AT_START: extern "C" fn() = {
    extern "C" fn forbid_huge_pages() {
        allow_huge_pages(false);
    }
    forbid_huge_pages
};

/// Lets the system back new memory with huge pages, or forbids it, as at the start. Only Linux has them.
pub fn allow_huge_pages(is_allowed: bool) {
    // This fails only where the system has no such switch, or a sandbox hides it.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(!is_allowed);
    #[cfg(not(target_os = "linux"))]
    let _ = is_allowed;
}
