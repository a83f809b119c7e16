//! `GET /metrics`: the state of this coordinator, in Prometheus' text format. docs/reference/metrics.md lists
//! the names.

use tako_flatbuf::Certificates;
use tako_telemetry::metrics::{Families, MetricKind};
use tako_types::config::Published;

use crate::state::{Shared, Source};

/// All metrics while `document` is in force.
pub(crate) fn families(shared: &Shared, document: &Published) -> Families {
    let mut out = Families::default();
    let is_master = document.config.master().is_none_or(|master| master == &*shared.id);
    let waits = shared.waits_since(document);
    let flag = |is: bool| if is { 1.0 } else { 0.0 };
    let epoch = document.epoch.number as f64;
    out.gauge("tako_epoch", "Number of the configuration in force.", epoch);
    let moves = flag(document.migration.is_some());
    out.gauge("tako_migration", "1 while a migration is on.", moves);
    let help = "1 at the coordinator that gives orders.";
    out.gauge("tako_coordinator_master", help, flag(is_master));
    let silent = shared.outlook.borrow().as_ref().map_or(0, |it| it.silent.len());
    let help = "Other coordinators that do not answer this one; 0 without failover.";
    out.gauge("tako_silent_coordinators", help, silent as f64);
    out.gauge(
        "tako_migration_phase_seconds",
        "Since when the phase of a migration is being carried out here; 0 without.",
        waits.map_or(0.0, |since| since.as_secs_f64()),
    );
    let away = document.config.active_deployment().away().count();
    out.gauge(
        "tako_replaced_nodes",
        "Configured nodes whose partitions others have taken.",
        away as f64,
    );
    out.counter(
        "tako_automatic_moves_total",
        "Moves that this coordinator began by itself.",
        shared.roster().moves,
    );
    let help = "1 while a node should be added or removed, but that is not possible.";
    out.gauge("tako_automatic_move_blocked", help, flag(shared.roster().blocked.is_some()));
    let present = || document.config.active_deployment().nodes().count();
    let wanted = shared.advice.borrow().as_ref().map_or_else(present, |advice| advice.wanted);
    out.gauge(
        "tako_wanted_nodes",
        "Nodes that autoscale asks for; without it, the active ones.",
        wanted as f64,
    );
    let certificates = shared.certificates.as_deref();
    out.gauge(
        "tako_faulty_credentials",
        "1 while this process has a faulty file of certificates, tokens or issuers; its log names the error.",
        flag(certificates.is_some_and(Certificates::is_faulty)),
    );
    if let Some(until) = certificates.and_then(Certificates::valid_until) {
        let help = "When the certificate of this process ends, in seconds since 1970.";
        out.gauge("tako_certificate_expires_timestamp_seconds", help, until as f64);
    }
    let help = "1 while something is wrong there; GET /status says what.";
    let troubles = out.family("tako_coordinator_trouble", MetricKind::Gauge, help);
    for source in Source::ALL {
        let is_there = flag(shared.has_trouble(source));
        troubles.add(vec![("source", source.as_str().to_owned())], is_there);
    }
    out
}
