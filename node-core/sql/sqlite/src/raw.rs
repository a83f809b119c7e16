//! Functions of SQLite and of the C library that have no safe wrapper.

use std::{
    ffi::{CStr, c_char},
    ptr,
};

use rusqlite::{Connection, ffi};

// Rust's own functions of these names differ from C's in the last digit, and an index may hold their results.
unsafe extern "C" {
    pub(crate) safe fn acosh(x: f64) -> f64;
    pub(crate) safe fn asinh(x: f64) -> f64;
    pub(crate) safe fn atanh(x: f64) -> f64;
}

/// Sets `last_insert_rowid()`. On a new connection it is 0.
pub(crate) fn set_rowid(connection: &Connection, rowid: i64) {
    // SAFETY: the connection is open, and the call only stores a number in it.
    unsafe { ffi::sqlite3_set_last_insert_rowid(connection.handle(), rowid) }
}

/// Removes all modules of virtual tables but these from a new connection.
pub(crate) fn keep_modules(connection: &Connection, names: &[&CStr]) {
    let mut list: Vec<*const c_char> =
        names.iter().map(|name| name.as_ptr()).chain([ptr::null()]).collect();
    // SAFETY: the connection is open, and the list ends with a null pointer. SQLite keeps no pointer to it.
    unsafe { ffi::sqlite3_drop_modules(connection.handle(), list.as_mut_ptr()) };
}

/// Bytes from SQLite's own source of chance.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // SAFETY: SQLite writes at most `N` bytes.
    unsafe { ffi::sqlite3_randomness(N as i32, bytes.as_mut_ptr().cast()) };
    bytes
}

/// Appends a number as SQLite's `printf` writes it for `%g`.
pub(crate) fn push_six_digits(text: &mut String, number: f64) {
    let mut bytes = [0_u8; 32];
    // SAFETY: the format takes one double, and SQLite writes at most the given length.
    unsafe {
        ffi::sqlite3_snprintf(bytes.len() as i32, bytes.as_mut_ptr().cast(), c"%g".as_ptr(), number)
    };
    text.extend(bytes.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)));
}
