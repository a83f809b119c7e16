//! The VFS that connects SQLite to a [`Database`].
//!
//! SQLite opens three kinds of files: the main database, which is a [`Database`], temporary files,
//! which are unnamed files of the system, and journals, which `journal_mode=MEMORY` makes needless.
//! The target of `VACUUM INTO` is a temporary file too ([`with_copy`]).
//!
//! A commit is noted at `SQLITE_FCNTL_COMMIT_PHASETWO`. SQLite sends it after the last write and truncation of
//! a committed transaction, and never for a rollback.
//!
//! Safety: SQLite calls these functions as its documentation says. A file's `state` is a `Box<State>` from
//! `open` until `close`, and SQLite never calls two functions of one file at once. No function unwinds into C:
//! none of them panics, as long as `Database` keeps its own rules.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    ffi::{CStr, c_char, c_int, c_void},
    fs::File,
    io,
    io::{Seek as _, SeekFrom},
    os::unix::fs::FileExt,
    ptr, slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use rusqlite::ffi::{
    SQLITE_CANTOPEN, SQLITE_FCNTL_COMMIT_PHASETWO, SQLITE_FULL, SQLITE_IOCAP_ATOMIC,
    SQLITE_IOCAP_POWERSAFE_OVERWRITE, SQLITE_IOCAP_SAFE_APPEND, SQLITE_IOERR_READ,
    SQLITE_IOERR_SHORT_READ, SQLITE_IOERR_WRITE, SQLITE_LOCK_SHARED, SQLITE_NOTFOUND, SQLITE_OK,
    SQLITE_OPEN_MAIN_DB, sqlite3_file, sqlite3_int64, sqlite3_io_methods, sqlite3_vfs,
    sqlite3_vfs_register,
};

use crate::{ScriptError, database::Database};

/// The name of the VFS.
pub(crate) const NAME: &CStr = c"tako";

/// Databases that a session is about to open, by name.
static OPENING: OnceLock<Mutex<HashMap<String, Arc<Mutex<Database>>>>> = OnceLock::new();
/// Bytes of all temporary files of this process.
static TEMPORARY_BYTES: AtomicU64 = AtomicU64::new(0);
/// Most bytes of all temporary files together.
const TEMPORARY_BYTES_MAX: u64 = 1 << 30;

thread_local! {
    /// The reason why a file has failed. SQLite passes on only a code.
    static FAULT: Cell<Option<ScriptError>> = const { Cell::new(None) };
    /// The file of [`with_copy`].
    static COPY_FILE: RefCell<Option<Arc<File>>> = const { RefCell::new(None) };
}

/// Gives SQLite `file` for any database that it opens during `work`.
pub(crate) fn with_copy<T>(file: &Arc<File>, work: impl FnOnce() -> T) -> T {
    COPY_FILE.set(Some(file.clone()));
    let done = work();
    COPY_FILE.set(None);
    done
}

/// Returns the reason why a file of this thread has failed since the last call.
pub(crate) fn take_fault() -> Option<ScriptError> {
    FAULT.take()
}

/// Notes a fault, and returns its code.
fn failed(fault: ScriptError, code: c_int) -> c_int {
    FAULT.set(Some(fault));
    code
}

/// Gives a database a name by which SQLite can open it once.
pub(crate) fn offer(name: &str, database: &Arc<Mutex<Database>>) {
    let registered = OPENING.get_or_init(|| {
        register();
        Mutex::default()
    });
    registered.lock().insert(name.to_owned(), database.clone());
}

/// An open file, as SQLite holds it.
#[repr(C)]
struct OpenFile {
    base: sqlite3_file,
    state: *mut State,
}

enum State {
    Main(Arc<Mutex<Database>>),
    /// The copy of a database is bounded by that database, so it is not counted.
    Temporary {
        file: Arc<File>,
        bytes: u64,
        is_counted: bool,
    },
}

impl Drop for State {
    fn drop(&mut self) {
        if let Self::Temporary { bytes, is_counted: true, .. } = self {
            TEMPORARY_BYTES.fetch_sub(*bytes, Ordering::Relaxed);
        }
    }
}

impl State {
    fn read(&mut self, out: &mut [u8], at: u64) -> c_int {
        match self {
            Self::Main(database) => match database.lock().read(out, at) {
                Ok(true) => SQLITE_OK,
                Ok(false) => SQLITE_IOERR_SHORT_READ,
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    failed(ScriptError::Time(0), SQLITE_IOERR_READ)
                }
                Err(error) if error.kind() == io::ErrorKind::InvalidData => failed(
                    ScriptError::Damaged(format!("the page at byte {at} cannot be read")),
                    SQLITE_IOERR_READ,
                ),
                Err(_) => SQLITE_IOERR_READ,
            },
            Self::Temporary { file, .. } => {
                out.fill(0);
                match file.read_exact_at(out, at) {
                    Ok(()) => SQLITE_OK,
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        SQLITE_IOERR_SHORT_READ
                    }
                    Err(error) => failed(ScriptError::of_temporary(&error), SQLITE_IOERR_READ),
                }
            }
        }
    }

    fn write(&mut self, data: &[u8], at: u64) -> c_int {
        match self {
            Self::Main(database) => match database.lock().write(data, at) {
                Ok(()) => SQLITE_OK,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    failed(ScriptError::TooLarge(error.to_string()), SQLITE_FULL)
                }
                Err(_) => SQLITE_IOERR_WRITE,
            },
            Self::Temporary { file, bytes, is_counted } => {
                let more = (at + data.len() as u64).saturating_sub(*bytes);
                if *is_counted
                    && TEMPORARY_BYTES_MAX
                        < TEMPORARY_BYTES.fetch_add(more, Ordering::Relaxed) + more
                {
                    TEMPORARY_BYTES.fetch_sub(more, Ordering::Relaxed);
                    let most = TEMPORARY_BYTES_MAX >> 20;
                    let text = format!(
                        "temporary tables and sorted rows would be too large: the limit is {most} MiB"
                    );
                    return failed(ScriptError::TooLarge(text), SQLITE_FULL);
                }
                *bytes += more;
                written(file.write_all_at(data, at))
            }
        }
    }

    fn truncate(&mut self, bytes: u64) -> c_int {
        match self {
            Self::Main(database) => database.lock().truncate(bytes),
            Self::Temporary { file, .. } => return written(file.set_len(bytes)),
        }
        SQLITE_OK
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Main(database) => database.lock().bytes(),
            Self::Temporary { bytes, .. } => *bytes,
        }
    }
}

/// The code for a change of a temporary file.
fn written(result: io::Result<()>) -> c_int {
    result.map_or_else(
        |error| failed(ScriptError::of_temporary(&error), SQLITE_IOERR_WRITE),
        |()| SQLITE_OK,
    )
}

/// # Safety
/// `file` was opened by [`open`] and is not closed.
unsafe fn state<'a>(file: *mut sqlite3_file) -> &'a mut State {
    // SAFETY: see the module.
    unsafe { &mut *(*file.cast::<OpenFile>()).state }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: SQLite closes a file once, and does not use it afterwards.
    unsafe { drop(Box::from_raw((*file.cast::<OpenFile>()).state)) };
    SQLITE_OK
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    out: *mut c_void,
    length: c_int,
    at: sqlite3_int64,
) -> c_int {
    // SAFETY: `out` has room for `length` bytes.
    let (state, out) =
        unsafe { (state(file), slice::from_raw_parts_mut(out.cast::<u8>(), length as usize)) };
    state.read(out, at as u64)
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    data: *const c_void,
    length: c_int,
    at: sqlite3_int64,
) -> c_int {
    // SAFETY: `data` has `length` bytes.
    let (state, data) =
        unsafe { (state(file), slice::from_raw_parts(data.cast::<u8>(), length as usize)) };
    state.write(data, at as u64)
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: sqlite3_int64) -> c_int {
    // SAFETY: see the module.
    unsafe { state(file) }.truncate(bytes as u64)
}

unsafe extern "C" fn sync(_: *mut sqlite3_file, _: c_int) -> c_int {
    SQLITE_OK
}

unsafe extern "C" fn file_size(file: *mut sqlite3_file, out: *mut sqlite3_int64) -> c_int {
    // SAFETY: `out` points to a number.
    unsafe { *out = state(file).bytes() as sqlite3_int64 };
    SQLITE_OK
}

unsafe extern "C" fn lock(_: *mut sqlite3_file, _: c_int) -> c_int {
    SQLITE_OK
}

unsafe extern "C" fn unlock(file: *mut sqlite3_file, level: c_int) -> c_int {
    // SAFETY: see the module.
    if let State::Main(database) = unsafe { state(file) }
        && level <= SQLITE_LOCK_SHARED
    {
        database.lock().end();
    }
    SQLITE_OK
}

unsafe extern "C" fn check_reserved_lock(_: *mut sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: `out` points to a number. Each database has one connection, so nobody else holds a lock.
    unsafe { *out = 0 };
    SQLITE_OK
}

unsafe extern "C" fn file_control(
    file: *mut sqlite3_file,
    operation: c_int,
    _: *mut c_void,
) -> c_int {
    // SAFETY: see the module.
    if let State::Main(database) = unsafe { state(file) }
        && operation == SQLITE_FCNTL_COMMIT_PHASETWO
    {
        database.lock().commit();
        return SQLITE_OK;
    }
    SQLITE_NOTFOUND
}

unsafe extern "C" fn sector_size(_: *mut sqlite3_file) -> c_int {
    4096
}

unsafe extern "C" fn device_characteristics(_: *mut sqlite3_file) -> c_int {
    SQLITE_IOCAP_ATOMIC | SQLITE_IOCAP_SAFE_APPEND | SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

static METHODS: sqlite3_io_methods = sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(file_size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(file_control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn open(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `file` has `szOsFile` bytes. Without methods, SQLite does not close it after an error.
    unsafe { (*file).pMethods = ptr::null() };
    let (is_main, copy) = (flags & SQLITE_OPEN_MAIN_DB != 0, COPY_FILE.with_borrow(Clone::clone));
    let state = if is_main && copy.is_some() {
        copy.and_then(|file| {
            // The sandbox refuses the system call of `metadata`.
            let bytes = (&*file).seek(SeekFrom::End(0)).ok()?;
            Some(State::Temporary { file, bytes, is_counted: false })
        })
    } else if is_main && !name.is_null() {
        // SAFETY: the name is a C string.
        let name = unsafe { CStr::from_ptr(name) }.to_string_lossy();
        let offered = OPENING.get().and_then(|offered| offered.lock().remove(&*name));
        offered.map(State::Main)
    } else if name.is_null() || copy.is_some() {
        // A copy may have a journal.
        match tempfile::tempfile() {
            Ok(file) => Some(State::Temporary { file: file.into(), bytes: 0, is_counted: true }),
            Err(error) => return failed(ScriptError::of_temporary(&error), SQLITE_CANTOPEN),
        }
    } else {
        None
    };
    let Some(state) = state else { return SQLITE_CANTOPEN };
    // SAFETY: as above; `out_flags` may be null.
    unsafe {
        (*file.cast::<OpenFile>()).state = Box::into_raw(Box::new(state));
        (*file).pMethods = &raw const METHODS;
        if !out_flags.is_null() {
            *out_flags = flags;
        }
    }
    SQLITE_OK
}

unsafe extern "C" fn delete(_: *mut sqlite3_vfs, _: *const c_char, _: c_int) -> c_int {
    SQLITE_OK
}

unsafe extern "C" fn access(
    _: *mut sqlite3_vfs,
    _: *const c_char,
    _: c_int,
    out: *mut c_int,
) -> c_int {
    // SAFETY: `out` points to a number. No named file exists.
    unsafe { *out = 0 };
    SQLITE_OK
}

unsafe extern "C" fn full_pathname(
    _: *mut sqlite3_vfs,
    name: *const c_char,
    length: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: the name is a C string, and `out` has room for `length` bytes.
    unsafe {
        let name = CStr::from_ptr(name).to_bytes_with_nul();
        if length as usize <= name.len() {
            return SQLITE_CANTOPEN;
        }
        ptr::copy_nonoverlapping(name.as_ptr().cast::<c_char>(), out, name.len());
    }
    SQLITE_OK
}

unsafe extern "C" fn randomness(_: *mut sqlite3_vfs, length: c_int, out: *mut c_char) -> c_int {
    // SAFETY: `out` has room for `length` bytes.
    let out = unsafe { slice::from_raw_parts_mut(out.cast::<u8>(), length as usize) };
    let is_filled =
        File::open("/dev/urandom").and_then(|mut file| io::Read::read_exact(&mut file, out));
    if is_filled.is_err() {
        return 0;
    }
    length
}

unsafe extern "C" fn sleep(_: *mut sqlite3_vfs, micros: c_int) -> c_int {
    std::thread::sleep(std::time::Duration::from_micros(micros as u64));
    micros
}

/// Milliseconds between the start of the Julian calendar, from which SQLite counts, and 1970.
const JULIAN_MILLIS: i64 = 210_866_760_000_000;

unsafe extern "C" fn current_time_millis(_: *mut sqlite3_vfs, out: *mut sqlite3_int64) -> c_int {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // SAFETY: `out` points to a number.
    unsafe { *out = JULIAN_MILLIS + now.as_millis() as i64 };
    SQLITE_OK
}

fn register() {
    let vfs = Box::new(sqlite3_vfs {
        iVersion: 2,
        szOsFile: size_of::<OpenFile>() as c_int,
        mxPathname: 64,
        pNext: ptr::null_mut(),
        zName: NAME.as_ptr(),
        pAppData: ptr::null_mut(),
        xOpen: Some(open),
        xDelete: Some(delete),
        xAccess: Some(access),
        xFullPathname: Some(full_pathname),
        xDlOpen: None,
        xDlError: None,
        xDlSym: None,
        xDlClose: None,
        xRandomness: Some(randomness),
        xSleep: Some(sleep),
        xCurrentTime: None,
        xGetLastError: None,
        xCurrentTimeInt64: Some(current_time_millis),
        xSetSystemCall: None,
        xGetSystemCall: None,
        xNextSystemCall: None,
    });
    // SAFETY: the VFS is never freed, as SQLite demands. An error only makes each later open fail.
    unsafe { sqlite3_vfs_register(Box::into_raw(vfs), 0) };
}
