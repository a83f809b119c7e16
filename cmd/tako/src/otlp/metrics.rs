//! Converts the list of metrics to instruments of OpenTelemetry's SDK.
//!
//! Counters and gauges are observed: their callbacks return the values of the list. The SDK has no observable
//! histogram. So the new entries of each bucket are recorded, with values whose sum is that of the list.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use opentelemetry::{
    KeyValue,
    metrics::{AsyncInstrument, Histogram, Meter, MeterProvider as _},
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    metrics::{
        InstrumentKind, ManualReader, Pipeline, SdkMeterProvider, Temporality,
        data::ResourceMetrics, reader::MetricReader,
    },
};
use tako_telemetry::metrics::{Families, Family, Labels, Measure, MetricKind};

use super::spans::scope;

/// The newest list, for the callbacks of instruments.
type Latest = Arc<Mutex<Families>>;

/// The SDK's instruments for the list of metrics.
pub(super) struct Instruments {
    /// Keeps the instruments alive.
    _provider: SdkMeterProvider,
    reader: Arc<ManualReader>,
    meter: Meter,
    latest: Latest,
    /// The known instruments; `None` for an observed one.
    known: HashMap<&'static str, Option<Histogram<f64>>>,
    /// The last counts of each bucket of a histogram, and its sum, by name and labels.
    recorded: HashMap<(&'static str, Labels), (Vec<u64>, f64)>,
}

impl Instruments {
    pub(super) fn new(about: Resource) -> Self {
        let reader = Arc::new(ManualReader::default());
        let provider = SdkMeterProvider::builder()
            .with_reader(SharedReader(reader.clone()))
            .with_resource(about)
            .build();
        let meter = provider.meter_with_scope(scope());
        let (latest, known, recorded) = Default::default();
        Self { _provider: provider, reader, meter, latest, known, recorded }
    }

    /// Converts the list to the form that the SDK's exporter sends.
    pub(super) fn collect(&mut self, families: Families) -> Result<ResourceMetrics, String> {
        for family in &families.0 {
            let instrument = self
                .known
                .entry(family.name)
                .or_insert_with(|| instrument(&self.meter, family, self.latest.clone()));
            if let Some(histogram) = instrument {
                record(histogram, family, &mut self.recorded);
            }
        }
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = families;
        let mut metrics = ResourceMetrics::default();
        self.reader.collect(&mut metrics).map_err(|error| error.to_string())?;
        Ok(metrics)
    }
}

fn attributes(labels: &Labels) -> Vec<KeyValue> {
    labels.iter().map(|(name, value)| KeyValue::new(*name, value.clone())).collect()
}

fn instrument(meter: &Meter, family: &Family, latest: Latest) -> Option<Histogram<f64>> {
    let (name, help) = (family.name, family.help);
    let observe = move |observer: &dyn AsyncInstrument<f64>| {
        let latest = latest.lock().unwrap_or_else(PoisonError::into_inner);
        let found = latest.0.iter().filter(|family| family.name == name);
        for sample in found.flat_map(|family| &family.samples) {
            if let Measure::Number(value) = sample.measure {
                observer.observe(value, &attributes(&sample.labels));
            }
        }
    };
    match family.kind {
        MetricKind::Counter => {
            let counter = meter.f64_observable_counter(name).with_description(help);
            let _registered = counter.with_callback(observe).build();
            None
        }
        MetricKind::Gauge => {
            let gauge = meter.f64_observable_gauge(name).with_description(help);
            let _registered = gauge.with_callback(observe).build();
            None
        }
        MetricKind::Histogram => {
            let bounds = family.samples.iter().find_map(|sample| match &sample.measure {
                Measure::Buckets { bounds, .. } => Some(bounds.clone()),
                Measure::Number(_) => None,
            });
            let histogram = meter.f64_histogram(name).with_description(help);
            Some(histogram.with_boundaries(bounds.unwrap_or_default()).build())
        }
    }
}

fn record(
    histogram: &Histogram<f64>,
    family: &Family,
    recorded: &mut HashMap<(&'static str, Labels), (Vec<u64>, f64)>,
) {
    for sample in &family.samples {
        let Measure::Buckets { bounds, counts, sum } = &sample.measure else { continue };
        let before = recorded.entry((family.name, sample.labels.clone())).or_default();
        before.0.resize(counts.len(), 0);
        let more: Vec<u64> =
            counts.iter().zip(&before.0).map(|(now, before)| now.saturating_sub(*before)).collect();
        let values = values_of(bounds, &more, sum - before.1);
        *before = (counts.clone(), *sum);
        let bound = histogram.bind(&attributes(&sample.labels));
        for (count, value) in more.iter().zip(values) {
            (0..*count).for_each(|_| bound.record(value));
        }
    }
}

/// Returns a value within each bucket, such that the sum of all values is as close to `sum` as possible.
fn values_of(bounds: &[f64], counts: &[u64], sum: f64) -> Vec<f64> {
    let last = bounds.last().copied().unwrap_or(0.0);
    let bucket = |at: usize| {
        let lower = if at == 0 { 0.0 } else { bounds[at - 1] };
        (lower, bounds.get(at).copied().unwrap_or(2.0 * last))
    };
    let total = |of: fn((f64, f64)) -> f64| -> f64 {
        counts.iter().enumerate().map(|(at, count)| *count as f64 * of(bucket(at))).sum()
    };
    let (least, most) = (total(|it| it.0), total(|it| it.1));
    // A value must lie above the lower bound, because that belongs to the bucket below.
    let part = if most > least { ((sum - least) / (most - least)).clamp(1e-6, 1.0) } else { 1.0 };
    (0..counts.len())
        .map(|at| {
            let (lower, upper) = bucket(at);
            lower + part * (upper - lower)
        })
        .collect()
}

/// A reader that is shared, because the provider takes ownership of its reader.
struct SharedReader(Arc<ManualReader>);

impl fmt::Debug for SharedReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl MetricReader for SharedReader {
    fn register_pipeline(&self, pipeline: Weak<Pipeline>) {
        self.0.register_pipeline(pipeline);
    }

    fn collect(&self, metrics: &mut ResourceMetrics) -> OTelSdkResult {
        self.0.collect(metrics)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.0.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn temporality(&self, kind: InstrumentKind) -> Temporality {
        self.0.temporality(kind)
    }
}

#[cfg(test)]
mod tests {
    use super::values_of;

    #[test]
    fn values_fall_into_their_buckets_and_come_to_the_sum() {
        let bounds = [1.0, 2.0, 4.0];
        for (counts, sum) in
            [([3, 0, 0, 0], 1.2), ([1, 2, 3, 0], 9.0), ([5, 5, 5, 5], 60.0), ([0, 0, 0, 0], 0.0)]
        {
            let values = values_of(&bounds, &counts, sum);
            for (at, value) in values.iter().enumerate() {
                let lower = if at == 0 { 0.0 } else { bounds[at - 1] };
                assert!(lower < *value && bounds.get(at).is_none_or(|upper| value <= upper));
            }
            let total: f64 = values.iter().zip(counts).map(|(it, count)| it * count as f64).sum();
            assert!((total - sum).abs() < 1e-3, "{total} {sum}");
        }
    }
}
