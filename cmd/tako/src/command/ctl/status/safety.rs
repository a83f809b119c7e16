//! Combines the nodes' reports on the safety of the data, and puts them into words. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tako_types::{NodeId, config::Published};

/// Losses that the text names. The JSON output has all.
const LOSSES_SHOWN: usize = 10;

/// The worst of what the nodes report, in the shape of `safety` in `/cluster`; `null` if none reports it.
/// It adds `unstored_known`, which is false if `unstored_seconds` may miss writes, and `history_known`, which is false
/// while no node has read how far the histories reach, or the nodes have no common time.
pub(super) fn combined(document: &Published, nodes: &[Value]) -> Value {
    let reports: Vec<&Value> =
        nodes.iter().map(|node| &node["safety"]).filter(|it| it.is_object()).collect();
    let Some(first) = reports.first() else { return Value::Null };
    let all = |field: &'static str| reports.iter().map(move |report| &report[field]);
    let is_disputed = all("time_disputed").any(|it| *it == true);
    // Times have one length, so they sort as texts.
    let latest = |field| all(field).filter_map(Value::as_str).max().filter(|_| !is_disputed);
    let has_read = nodes.iter().any(|it| it["safety"].is_object() && it["state"] != "starting");
    let listed = |field| {
        let mut items: Vec<&Value> = all(field).filter_map(Value::as_array).flatten().collect();
        items.sort_by_cached_key(|it| (std::cmp::Reverse(it["time"].as_str()), it.to_string()));
        items.dedup();
        items
    };
    json!({
        "unstored_seconds": all("unstored_seconds").filter_map(Value::as_f64).fold(0.0, f64::max),
        "unstored_known": sees_all_writes(document, nodes),
        "values_since": latest("values_since"),
        "databases_since": latest("databases_since"),
        "history_known": has_read && !is_disputed,
        "time_disputed": is_disputed,
        "feed": first["feed"],
        "log": first["log"],
        "damage": listed("damage"),
        "losses": listed("losses"),
    })
}

/// True if each write quorum has a node that serves and reports. A node that recovers may have lost its writes.
fn sees_all_writes(document: &Published, nodes: &[Value]) -> bool {
    let intact: BTreeSet<NodeId> = nodes
        .iter()
        .filter(|node| node["state"] == "serving" && node["safety"].is_object())
        .filter_map(|node| node["id"].as_str().map(NodeId::new))
        .collect();
    document.partitions().all(|p| {
        let set = &document.placement(p).read;
        set.nodes.iter().filter(|node| !intact.contains(*node)).count()
            < set.quorum.least_of_written()
    })
}

/// The lines of the status for a result of [`combined`]. `told` are the lines of the health, which name some damage.
pub(super) fn lines(safety: &Value, told: &[String]) -> Vec<String> {
    let Some(age) = safety["unstored_seconds"].as_f64() else { return Vec::new() };
    let list = |field: &str| safety[field].as_array().map_or(&[][..], Vec::as_slice);
    let damage = list("damage").iter().filter_map(Value::as_str);
    let mut lines: Vec<String> = damage
        .filter(|text| !told.iter().any(|line| line.contains(text)))
        .map(|text| format!("damage: {text}"))
        .collect();
    let losses = list("losses");
    lines.extend(losses.iter().take(LOSSES_SHOWN).map(|loss| {
        let time = loss["time"].as_str().unwrap_or("?");
        format!("loss at {time}: {}", loss["text"].as_str().unwrap_or("?"))
    }));
    if LOSSES_SHOWN < losses.len() {
        lines.push(format!("{} more losses: see --format json", losses.len() - LOSSES_SHOWN));
    }
    lines.push(if safety["unstored_known"] == false {
        "object store: unknown whether it lacks writes, because too few intact replicas answer; \
         keep the disks of all nodes"
            .to_owned()
    } else if age > 0.0 {
        format!("object store: lacks the writes of the last {} s", age.ceil())
    } else if list("damage").is_empty() {
        "object store: has all writes".to_owned()
    } else {
        "object store: no write waits for it, but see the damage".to_owned()
    });
    let reach = |field: &str, setting: &str| match safety[field].as_str() {
        Some(time) => format!("back to {time}"),
        None if safety["history_known"] == false => "unknown".to_owned(),
        None => format!("none (`{setting}` is off)"),
    };
    let state = |field: &str| if safety[field] == true { "on" } else { "off" };
    lines.push(format!(
        "history: values {}, databases {}; feed {}, log {}",
        reach("values_since", "history"),
        reach("databases_since", "segment_history"),
        state("feed"),
        state("log"),
    ));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::scenes::document;

    #[test]
    fn the_state_of_the_store_is_unknown_if_too_few_intact_replicas_answer() {
        let line = |second: &str, age: f64| {
            let nodes = [
                json!({"id": "n1", "state": "silent"}),
                json!({"id": "n2", "state": second, "safety": {"unstored_seconds": 0.0}}),
                json!({"id": "n3", "state": "serving", "safety": {"unstored_seconds": age}}),
            ];
            lines(&combined(&document(None), &nodes), &[]).remove(0)
        };
        assert_eq!(line("serving", 0.0), "object store: has all writes");
        for age in [0.0, 2.0] {
            assert!(line("recovering", age).starts_with("object store: unknown"));
        }
    }

    #[test]
    fn a_node_that_is_still_starting_does_not_show_that_the_history_is_off() {
        let nodes = [json!({"id": "n1", "state": "starting", "safety": {"unstored_seconds": 0.0}})];
        let lines = lines(&combined(&document(None), &nodes), &[]);
        assert!(lines[1].starts_with("history: values unknown, databases unknown;"), "{lines:?}");
    }

    #[test]
    fn a_disputed_clock_does_not_say_how_far_the_history_reaches() {
        let safety = json!({"values_since": "T9", "databases_since": "T9", "time_disputed": true});
        let nodes = [json!({"id": "n1", "state": "serving", "safety": safety})];
        let lines = lines(&combined(&document(None), &nodes), &[]);
        assert!(lines[1].starts_with("history: values unknown, databases unknown;"), "{lines:?}");
    }

    #[test]
    fn the_worst_report_counts_and_each_finding_is_named_once() {
        let loss = |time: &str| json!({"time": time, "text": "shop went back"});
        let combined = |nodes: &[Value]| combined(&document(None), nodes);
        let node = |id: &str, age: f64, damage: &[&str], losses: &[Value]| {
            json!({"id": id, "state": "serving",
                "safety": {"unstored_seconds": age, "values_since": null, "databases_since": "T1",
                "feed": true, "log": false, "damage": damage, "losses": losses}})
        };
        let nodes = [
            node("n1", 0.0, &["a; mend it"], &[loss("T2")]),
            json!({"state": "silent"}),
            node("n3", 41.2, &["a; mend it", "b; mend it"], &[loss("T3"), loss("T2")]),
        ];
        assert_eq!(
            lines(&combined(&nodes), &["degraded: damage: a; mend it".to_owned()]),
            [
                "damage: b; mend it",
                "loss at T3: shop went back",
                "loss at T2: shop went back",
                "object store: lacks the writes of the last 42 s",
                "history: values none (`history` is off), databases back to T1; feed on, log off",
            ]
        );
        let stored = [nodes[0].clone(), node("n3", 0.0, &[], &[])];
        assert!(lines(&combined(&stored), &[])[2].ends_with("but see the damage"));
        assert_eq!(lines(&combined(&nodes[1..2]), &[]), [""; 0], "earlier releases report nothing");
    }
}
