//! Course of a load, second by second and phase by phase.
//!
//! In: the result of the load, the counters of the servers, and the results of the events. Out: the part of
//! the report that the page draws.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use serde::Serialize;

use super::{
    event::EventResult,
    load::{Driven, Load},
    report::Operations,
    scrape::Series,
    tally::PhaseTally,
    timeline::Point,
};

/// A load second by second, the warm-up included.
#[derive(Debug, Clone, Serialize)]
pub struct TimeSeries {
    /// Description from the scenario.
    pub about: String,
    /// Start of the load, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// Phases in order.
    pub phases: Vec<PhaseFigures>,
    /// Figures of each second.
    pub points: Vec<Point>,
    /// Counters of the servers.
    pub servers: Vec<Series>,
    /// Events during the load.
    pub events: Vec<EventResult>,
}

/// One phase of a scenario; a load without one is a single phase.
#[derive(Debug, Clone, Serialize)]
pub struct PhaseFigures {
    /// Name in the scenario.
    pub name: String,
    /// Description of the load for people.
    pub load: String,
    /// Seconds since the load began.
    pub from: f64,
    /// End, in seconds since the load began; `None` if a number of requests ended the phase.
    pub until: Option<f64>,
    /// Requested rate per second at the start and at the end of the phase; `None` in a closed loop.
    pub rate: Option<[f64; 2]>,
    /// Reads and scans that were due in this phase.
    pub reads: Operations,
    /// Writes that were due in this phase.
    pub writes: Operations,
    /// Reads and writes together.
    pub total: Operations,
    /// Requests without a usable answer.
    pub errors: u64,
    /// Wrong answers.
    pub wrong: u64,
}

impl TimeSeries {
    pub(crate) fn new(
        about: String,
        load: &Load,
        driven: &Driven,
        servers: Vec<Series>,
        events: Vec<EventResult>,
    ) -> Self {
        let ago = load.elapsed().unwrap_or_default();
        let began = SystemTime::now()
            .checked_sub(ago)
            .and_then(|began| began.duration_since(SystemTime::UNIX_EPOCH).ok())
            .unwrap_or_default();
        let whole = PhaseTally {
            reads: driven.tally.reads.clone(),
            writes: driven.tally.writes.clone(),
            errors: driven.tally.errors.values().sum(),
            wrong: driven.tally.violations.values().sum(),
        };
        let tallies = match driven.tally.phases.as_slice() {
            [] => std::slice::from_ref(&whole),
            several => several,
        };
        let figures = load.plan.phases.iter().zip(tallies).map(|(phase, tally)| {
            let seconds = match (tallies, phase.until) {
                // A single phase includes the warm-up, which is not measured.
                ([_], _) | (_, None) => driven.seconds,
                (_, Some(until)) if driven.stopped => {
                    let stopped = Duration::from_secs_f64(driven.seconds);
                    until.min(stopped).saturating_sub(phase.from).as_secs_f64()
                }
                (_, Some(until)) => (until - phase.from).as_secs_f64(),
            };
            PhaseFigures {
                name: phase.name.clone(),
                load: phase.load.clone(),
                from: phase.from.as_secs_f64(),
                until: phase.until.map(|until| until.as_secs_f64()),
                rate: phase.rate.map(|rate| [rate.from, rate.to]),
                reads: Operations::new(&tally.reads, seconds),
                writes: Operations::new(&tally.writes, seconds),
                total: Operations::new(&tally.reads.with(&tally.writes), seconds),
                errors: tally.errors,
                wrong: tally.wrong,
            }
        });
        Self {
            about,
            began_unix_ms: u64::try_from(began.as_millis()).unwrap_or(u64::MAX),
            phases: figures.collect(),
            points: driven.tally.timeline.points(),
            servers,
            events,
        }
    }
}

impl fmt::Display for TimeSeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if 1 < self.phases.len() {
            writeln!(
                f,
                "\n{:<19} {:<8}{:>10}{:>10}{:>10}{:>10}{:>10}{:>9}{:>7}",
                "phase", "", "rate/s", "p50 ms", "p99", "p99.9", "max", "errors", "wrong"
            )?;
        }
        for phase in self.phases.iter().filter(|_| 1 < self.phases.len()) {
            let is_mixed = 0 < phase.reads.requests && 0 < phase.writes.requests;
            let both = is_mixed.then_some(("both", &phase.total));
            let sides = [("reads", &phase.reads), ("writes", &phase.writes)];
            for (name, side) in sides.into_iter().chain(both) {
                let Some(latency) = side.latency else { continue };
                write!(f, "{:<19} {name:<8}{:>10.0}", phase.name, side.rate_per_second)?;
                for us in [latency.p50_us, latency.p99_us, latency.p999_us, latency.max_us] {
                    write!(f, "{:>10.3}", us / 1e3)?;
                }
                writeln!(f, "{:>9}{:>7}", phase.errors, phase.wrong)?;
            }
        }
        for event in &self.events {
            let failed = event.failure.as_ref().map(|why| format!(", FAILED: {why}"));
            let failed = failed.unwrap_or_default();
            let EventResult { name, began, took, .. } = event;
            writeln!(f, "at {began:.1} s: {name} (took {took:.1} s{failed})")?;
        }
        Ok(())
    }
}
