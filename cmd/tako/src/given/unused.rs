//! Finds the options and variables that have no effect on a command as it was given.
//!
//! They get a warning and no refusal, because earlier releases took them, and the result is right without them.

use super::{Given, URL, Variables};
use crate::command::coordinators::COORDINATOR;

/// Commands that send orders to the master coordinator.
const ORDERS: [&str; 10] = [
    "ctl apply",
    "ctl attach",
    "ctl detach",
    "ctl replace",
    "ctl activate",
    "ctl deactivate",
    "migrate start",
    "migrate promote",
    "migrate finish",
    "migrate abort",
];
const OTLP: [&str; 7] = [
    "otlp_headers",
    "traces_sampler",
    "traces_sampler_arg",
    "metrics_exporter",
    "metric_export_interval",
    "service_name",
    "resource_attributes",
];

/// The condition under which an option has no effect; `None` if it has one.
fn lacks_effect(given: &Given, id: &str, variable: Variables<'_>) -> Option<&'static str> {
    let has = |id| given.has_flag(id);
    let is = |id, value: &str| given.value(id).is_some_and(|it| it == value);
    let (is_unused, condition) = match (given.path.as_str(), id) {
        (path, "take_over") => {
            (!ORDERS.contains(&path), "on a command that changes no configuration")
        }
        (_, id) if OTLP.contains(&id) => {
            let of = |signal| variable(&format!("OTEL_EXPORTER_OTLP_{signal}_ENDPOINT"));
            let endpoint = given.value("otlp_endpoint").or(of("TRACES")).or(of("METRICS"));
            (endpoint.is_none(), "without --otlp-endpoint")
        }
        ("proxy", "memcached_prefix") => (!has("memcached_port"), "without --memcached-port"),
        ("proxy", "memcached_plain") => (!has("memcached_port"), "without --memcached-port"),
        ("sql", "schema") => (!has("writable"), "without --writable"),
        ("schema apply", "parallel" | "keep_going") => {
            (has("segment") || has("dry_run"), "with --database or --dry-run")
        }
        ("ctl scrub", "coordinator") => (has("config"), "with --config"),
        ("bench", "rounds") => (!has("peer"), "without --peer"),
        ("bench", "peer_workers") => {
            (!is("peer", "axum") && !has("serve_bare_axum"), "without --peer axum")
        }
        ("bench", "partitions") => (!is("protocol", "rpc"), "without --protocol rpc"),
        ("bench", "urls" | "traced_share") => (is("protocol", "rpc"), "with --protocol rpc"),
        ("bench", "duration") => {
            (has("requests") || has("scenario"), "with --requests or --scenario")
        }
        ("bench", "warmup") => (has("scenario"), "with --scenario"),
        _ => return None,
    };
    is_unused.then_some(condition)
}

/// A warning for each option without an effect, and for each variable that only looks like that of an option.
pub(super) fn warnings(given: &Given, variable: Variables<'_>) -> Vec<String> {
    let warning = |arg: &clap::Arg| {
        let (id, long) = (arg.get_id().as_str(), arg.get_long()?);
        if given.has_flag(id) {
            let condition = lacks_effect(given, id, variable)?;
            return Some(format!("--{long} has no effect {condition}"));
        }
        let name = format!("TAKO_{}", long.to_ascii_uppercase().replace('-', "_"));
        let is_read = arg.get_env().is_some() || [URL, COORDINATOR].contains(&name.as_str());
        (!is_read && variable(&name).is_some())
            .then(|| format!("the variable {name} has no effect; give --{long}"))
    };
    given.command.get_arguments().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::arguments::Arguments;

    fn warnings_of(line: &str, set: &str) -> String {
        let matches = Arguments::command().try_get_matches_from(line.split(' ')).expect(line);
        warnings(&Given::new(&matches), &|name| (name == set).then(|| "x".to_owned())).join("; ")
    }

    #[test]
    fn an_option_without_an_effect_is_named() {
        for (line, unused, cure) in [
            ("tako proxy -c a:1 --memcached-prefix p", "--memcached-prefix", "--memcached-port 1"),
            ("tako proxy -c a:1 --service-name p", "--service-name", "--otlp-endpoint http://a"),
            ("tako sql --schema s", "--schema", "-w"),
            ("tako bench --rounds 3", "--rounds", "--peer axum"),
            ("tako bench --peer-workers 2", "--peer-workers", "--peer axum"),
            ("tako bench --partitions 4", "--partitions", "--protocol rpc"),
        ] {
            let said = warnings_of(line, "");
            assert!(said.starts_with(&format!("{unused} has no effect")), "{line}: {said}");
            assert_eq!(warnings_of(&format!("{line} {cure}"), ""), "");
        }
        for line in [
            "tako ctl status --take-over",
            "tako ctl scrub --config a -c a:1",
            "tako schema apply m --database a --parallel 2",
            "tako bench --protocol rpc --url http://a",
            "tako bench --requests 5 --duration 1s",
        ] {
            assert!(warnings_of(line, "").contains("has no effect"), "{line}");
        }
        assert_eq!(warnings_of("tako ctl detach n1 --take-over", ""), "");
    }

    #[test]
    fn a_variable_that_no_option_reads_is_named() {
        let said = warnings_of("tako cluster", "TAKO_STORE");
        assert_eq!(said, "the variable TAKO_STORE has no effect; give --store");
        assert_eq!(warnings_of("tako cluster --store a", "TAKO_STORE"), "");
        assert_eq!(warnings_of("tako cluster", "TAKO_TOKENS"), "");
    }
}
