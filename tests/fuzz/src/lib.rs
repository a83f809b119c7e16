//! A fuzz target for every decoder of external bytes. libFuzzer runs them (`run`), and an ordinary test
//! replays their corpora (`tests/replay.rs`).
//!
//! The properties are in the `fuzz` module of the crate that owns the decoder; here each one only gets a
//! name. Those of SQL concern whole requests to a node, and are in `segments.rs`. The corpus of a target is
//! `corpus/<name>`, with one input per file, named by its hash.

mod mutate;
mod node;
mod segments;

pub use mutate::Mutator;

/// A property that must hold for any bytes.
#[derive(Debug)]
pub struct Target {
    /// Name of the target and of its corpus.
    pub name: &'static str,
    /// Panics if the property does not hold.
    pub holds: fn(&[u8]),
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "frame", holds: tako_flatbuf::fuzz::frame },
    Target { name: "stream", holds: tako_flatbuf::fuzz::stream },
    Target { name: "record", holds: tako_flatbuf::fuzz::record },
    Target { name: "configuration", holds: configuration },
    Target { name: "quantity", holds: tako_types::fuzz::quantity },
    Target { name: "published", holds: tako_types::fuzz::published },
    Target { name: "snapshot_row", holds: snapshot_row },
    Target { name: "journal_file", holds: tako_journal::fuzz::journal_file },
    Target { name: "journal_folder", holds: tako_journal::fuzz::journal_folder },
    Target { name: "identity", holds: tako_journal::fuzz::identity },
    Target { name: "http_request", holds: tako_gateway::fuzz::http_request },
    Target { name: "memcached", holds: tako_gateway::memcached_fuzz::connection },
    Target { name: "siblings", holds: tako_flatbuf::fuzz::siblings },
    Target { name: "store_context", holds: tako_gateway::fuzz::store_context },
    Target { name: "batch_line", holds: tako_gateway::fuzz::batch_line },
    Target { name: "traceparent", holds: tako_telemetry::fuzz::traceparent },
    Target { name: "history", holds: tako_checkers::fuzz::history },
    Target { name: "sql_request", holds: segments::sql_request },
    Target { name: "hrana_request", holds: segments::hrana_request },
    Target { name: "sqlite_file", holds: segments::sqlite_file },
    Target { name: "trough_request", holds: segments::trough_request },
    Target { name: "shell_input", holds: tako_shell::fuzz::shell_input },
];

/// A configuration, and the version that a coordinator publishes for it.
fn configuration(bytes: &[u8]) {
    tako_types::fuzz::configuration(bytes);
    tako_ring::fuzz::configuration(bytes);
}

/// Contents of the object store: keys, Tako's own rows, small objects, operands of the merge.
fn snapshot_row(bytes: &[u8]) {
    tako_types::fuzz::stored_key(bytes);
    tako_snapshot::fuzz::own_row(bytes);
    tako_snapshot::fuzz::small_object(bytes);
    tako_flatbuf::fuzz::operands(bytes);
}
