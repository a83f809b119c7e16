//! The disk as a parameter: real files, or files in memory with injected faults.
//!
//! [`Disk`] has the calls, and [`Blocking`] chooses the thread that makes them. Called by: the journal, and all
//! processes that keep configurations.

mod blocking;
mod disk;
#[cfg(any(test, feature = "testing"))]
pub mod fault;

pub use blocking::{Blocking, Pace};
pub use disk::{
    Disk, DiskFile, FsDisk, read_all, read_up_to, replace_file, replace_file_like, write_all_at,
};
