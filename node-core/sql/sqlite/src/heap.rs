//! SQLite's heap in a process that only runs SQL: its allocator and its limit.
//!
//! A connection makes hundreds of small allocations, and a query on many segments opens one for each. mimalloc
//! serves them faster than the system's allocator.

use std::ffi::{c_int, c_void};

use libmimalloc_sys::{mi_free, mi_good_size, mi_malloc, mi_realloc, mi_usable_size};
use rusqlite::ffi::{
    SQLITE_CONFIG_MALLOC, SQLITE_OK, sqlite3_config, sqlite3_hard_heap_limit64, sqlite3_mem_methods,
};

/// Limits the memory of SQLite in this process. Beyond it, statements fail with `out of memory`.
///
/// Call this before the first thread starts. If SQLite is already in use, it keeps its allocator.
pub fn set_memory_limit(bytes: u64) {
    let methods = sqlite3_mem_methods {
        xMalloc: Some(allocate),
        xFree: Some(mi_free),
        xRealloc: Some(resize),
        xSize: Some(size),
        xRoundup: Some(round_up),
        xInit: Some(begin),
        xShutdown: None,
        pAppData: std::ptr::null_mut(),
    };
    // SAFETY: SQLite copies the methods. Once it has allocated anything, it refuses them.
    unsafe {
        sqlite3_config(SQLITE_CONFIG_MALLOC, &raw const methods);
        sqlite3_hard_heap_limit64(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

// SQLite asks only for positive lengths below 2^31, and passes only its own allocations.

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // SAFETY: see above.
    unsafe { mi_malloc(bytes as usize) }
}

unsafe extern "C" fn resize(old: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: see above.
    unsafe { mi_realloc(old, bytes as usize) }
}

unsafe extern "C" fn size(allocation: *mut c_void) -> c_int {
    // SAFETY: see above.
    c_int::try_from(unsafe { mi_usable_size(allocation) }).unwrap_or(c_int::MAX)
}

unsafe extern "C" fn round_up(bytes: c_int) -> c_int {
    // SAFETY: see above.
    c_int::try_from(unsafe { mi_good_size(bytes as usize) }).unwrap_or(bytes)
}

unsafe extern "C" fn begin(_: *mut c_void) -> c_int {
    SQLITE_OK
}
