//! Helpers for tests that run a cluster of real processes: ports, a configuration, processes that end with the test,
//! HTTP, waits with a deadline, and an S3 server.
//!
//! Called by: `cmd/tako/tests/process`, `tests/chaos`, and the store's tests in `snapshot`. It depends on no crate
//! of Tako, so it builds at once, and a mistake in Tako cannot hide itself here. Not here: which processes run,
//! and with which arguments.

pub mod configuration;
pub mod http;
pub mod ports;
pub mod process;
pub mod s3_server;
pub mod wait;
