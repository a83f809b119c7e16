//! Telemetry of a process: spans of traced requests, and the format of its metrics.
//!
//! ```text
//! a request comes ─► Tracer: is it traced? ─no──► nothing more: later calls only read one thread-local
//!                                          └─yes─► span ─► child spans ─► Tracer's queue ─► exporter
//! ```
//! In reading order: [`Context`] (the part that is sent to other processes) · [`span`] (work under
//! a trace) · [`Tracer`] (chooses requests, and queues spans) · [`metrics`] (families of samples).
//! Called by: everything that serves. OTLP and the collector are in `cmd/tako/src/otlp/`.
//!
//! Invariants: without a [`Tracer`] there are no spans. This crate reads no clock and draws no
//! random numbers except through the tracer. Ending a span never waits: if the queue is full, the
//! span is dropped and counted.

mod context;
pub mod fuzz;
pub mod metrics;
pub mod span;
mod tracer;

pub use context::{Context, Parent};
pub use span::{
    Active, Kind, Span, Value, Within, child, current, entered, received, resumed, telling, under,
    within,
};
pub use tracer::{Sampler, SpanCounts, Tracer, install, tracer};
