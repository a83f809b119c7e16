//! Sends spans and metrics to a collector, by OpenTelemetry's SDK and its OTLP exporters.
//!
//! ```text
//! requests ─► tako_telemetry's queue ─► spans ───┐
//! the list of GET /metrics ───────────► metrics ─┴─► a thread of its own: exporters ─► the collector
//! ```
//! In reading order: [`settings`], [`typos`] (arguments and standard variables) · [`spans`], [`metrics`]
//! (conversion to the SDK's types) · [`exporters`], [`client`] (transport) · [`sender`] (schedule, and
//! behaviour while the collector is down).
//!
//! Invariant: no request waits for this. Spans and metrics that cannot be sent are dropped and counted.

mod client;
mod exporters;
mod metrics;
mod sender;
mod settings;
mod spans;
mod typos;

use std::{sync::Arc, time::SystemTime};

use tako_telemetry::{Tracer, install, metrics::Families};

pub(crate) use self::settings::OtlpArgs;
use self::{sender::Sender, settings::Signal};
use crate::failure::Failure;

/// The clock of spans and metrics, in nanoseconds since 1970.
fn now_nanos() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns a random number for sampling and for the ids of spans. Every request needs one, and it is no
/// secret.
fn random() -> u64 {
    fastrand::u64(..)
}

/// The connection to a collector; empty if none is configured.
#[derive(Default)]
pub(crate) struct Otlp(Option<Sender>);

impl Otlp {
    /// Starts to trace requests, if there is a collector. `role` and `id` identify this process.
    pub(crate) fn start(args: &OtlpArgs, role: &str, id: &str) -> Result<Self, Failure> {
        let settings = args.settings(role, id);
        if settings == settings::Settings::default() {
            return Ok(Self::default());
        }
        typos::warn_of(&settings);
        let tracer =
            settings.sampler.map(|sampler| install(Tracer::new(sampler, now_nanos, random)));
        let signal = if tracer.is_some() { Signal::Traces } else { Signal::Metrics };
        let collector = exporters::collector(&settings, signal);
        let sender = Sender::start(settings, tracer)?;
        tracing::info!(collector, traces = tracer.is_some(), "telling a collector");
        Ok(Self(Some(sender)))
    }

    /// Sets the source of metrics, once the process has some.
    pub(crate) fn metrics_of(&self, list: impl Fn() -> Families + Send + Sync + 'static) {
        if let Some(sender) = &self.0 {
            sender.metrics_of(Arc::new(list));
        }
    }

    /// Sends the remaining data, but waits only for a moment.
    pub(crate) async fn stop(self) {
        if let Some(sender) = self.0 {
            sender.stop().await;
        }
    }
}
