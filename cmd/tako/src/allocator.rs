//! The program's memory allocator: mimalloc.
//!
//! A request often frees memory on another thread than the one that allocated it. mimalloc handles
//! this with a tenth less processor time than the system's allocator. Its version 3 also lets that thread
//! return the memory; in version 2, it stays with an idle thread.

use std::{
    alloc::{GlobalAlloc, Layout},
    sync::atomic::{AtomicUsize, Ordering},
};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Smaller blocks never go back to the system at once. The check for them reads no shared memory.
const LARGE_BYTES_MIN: usize = 1 << 20;
/// A multiple of the page size of any system.
const PAGE_BYTES: usize = 64 << 10;

static LARGE_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Gives blocks of at least this size back to the system as soon as they are freed. Otherwise a few of them that wait
/// for their purge would exceed a small limit.
pub(crate) fn return_at_once_from(bytes: usize) {
    LARGE_BYTES.store(bytes, Ordering::Relaxed);
}

fn is_large(layout: Layout) -> bool {
    LARGE_BYTES_MIN <= layout.size() && LARGE_BYTES.load(Ordering::Relaxed) <= layout.size()
}

/// mimalloc, with [`return_at_once_from`].
struct Allocator;

#[allow(unsafe_code, reason = "an allocator implements an unsafe trait")]
// SAFETY: every block comes from mimalloc and returns to it. Each method has the contract of the one that it calls.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_large(layout) {
            let skipped = block.addr().next_multiple_of(PAGE_BYTES) - block.addr();
            let bytes = (layout.size() - skipped) / PAGE_BYTES * PAGE_BYTES;
            // SAFETY: these whole pages are within the block, whose content is not needed any more.
            unsafe { libc::madvise(block.add(skipped).cast(), bytes, libc::MADV_DONTNEED) };
        }
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if !is_large(layout) {
            return unsafe { MiMalloc.realloc(block, layout, bytes) };
        }
        // SAFETY: the caller guarantees that the new layout is valid. Both blocks have the copied bytes.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(block, bytes.min(layout.size()));
                self.dealloc(block, layout);
            }
            new
        }
    }
}

/// mimalloc's option `purge_delay`, in milliseconds. Its Rust interface has no name for it.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

/// Keeps freed memory for half a second before it goes back to the system. Otherwise each commit and step
/// faults its buffers in again. Call this before the first thread starts. `MIMALLOC_PURGE_DELAY` overrides it.
#[allow(unsafe_code, reason = "options are set through mimalloc's C interface")]
pub(crate) fn delay_purges() {
    // SAFETY: the call stores a number in a static table, and checks the option's range itself.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, 500) }
}

/// Gives memory that has been free for a moment back to the system. Otherwise only later allocations do that.
#[allow(unsafe_code, reason = "this is a function of mimalloc's C interface")]
pub(crate) fn purge() {
    // SAFETY: any thread may call this at any time. It touches only memory that is free.
    unsafe { libmimalloc_sys::mi_collect(false) }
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
pub(crate) fn allow_huge_pages(is_allowed: bool) {
    // This fails only where the system has no such switch, or a sandbox hides it.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(!is_allowed);
    #[cfg(not(target_os = "linux"))]
    let _ = is_allowed;
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{fs, sync::mpsc, thread, time::Duration};

    fn resident_mib() -> u64 {
        let status = fs::read_to_string("/proc/self/status").expect("Linux has it");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its line");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number") >> 10
    }

    #[test]
    fn the_memory_of_an_idle_thread_goes_back_to_the_system_when_another_frees_it() {
        let (hand_over, handed) = mpsc::channel();
        let (_end, ended) = mpsc::channel::<()>();
        thread::spawn(move || {
            let blocks: Vec<_> = (0..200_000).map(|_| vec![1u8; 1_000]).collect();
            hand_over.send(blocks).expect("the test waits");
            let _ = ended.recv();
        });
        let blocks = handed.recv().expect("the thread made them");
        let full = resident_mib();
        drop(blocks);
        let is_back = (0..100).any(|_| {
            thread::sleep(Duration::from_millis(100));
            super::purge();
            // The blocks had 190 MiB. Other tests of this program may hold some memory too.
            resident_mib() + 150 < full
        });
        assert!(is_back, "{} of {full} MiB stayed", resident_mib());
    }
}
