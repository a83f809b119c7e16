//! Decides if a panic ends one connection or the whole process.
//!
//! After a panic in the journal, the engine or a step, the process ends, because their state may be half
//! changed. The next start reads it from the disk. A panic in the code that reads clients' requests leaves
//! that state intact, so only the connection ends (decision 0015). foyer's disk cache may panic after a disk
//! error. The node needs none of its data, so it goes on without it.

use std::panic::{Location, PanicHookInfo, set_hook, take_hook};

/// Installs the rule for this process.
pub(crate) fn watch() {
    let say = take_hook();
    set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
        say(panic);
        let file = panic.location().map_or("", Location::file);
        match end_of(file) {
            End::Connection | End::Cache => {}
            End::Process => std::process::abort(),
        }
    }));
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Connection,
    Cache,
    Process,
}

fn end_of(file: &str) -> End {
    if file.contains("cmd/gateway/src/") {
        End::Connection
    } else if file.contains("/foyer-storage") {
        End::Cache
    } else {
        End::Process
    }
}

#[cfg(test)]
mod tests {
    use super::{End, end_of};

    #[test]
    fn what_holds_data_ends_with_the_process() {
        assert_eq!(end_of("cmd/gateway/src/http/values.rs"), End::Connection);
        assert_eq!(end_of("/r/foyer-storage-0.22.6/src/engine/block/flusher.rs"), End::Cache);
        for file in ["node-core/src/engine/mod.rs", "/r/slatedb-0.18.0/src/db.rs", ""] {
            assert_eq!(end_of(file), End::Process, "{file}");
        }
    }
}
