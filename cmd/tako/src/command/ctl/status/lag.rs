//! Combines the nodes' views of each other's lag. Only the others know that of a silent node.

use serde_json::{Map, Value};

/// The key under which a node's report carries its view, until [`combine`] takes it.
pub(super) const OF_ALL: &str = "lags";
const LAG: &str = "lag_seconds";
/// A shorter lag is normal while a node restarts.
const SHOWN_FROM_SECONDS: u64 = 10;

/// The lag of each node, from the rows of one answer to `/cluster`.
pub(super) fn of_all(rows: &[Value]) -> Value {
    let entry = |row: &Value| Some((row["id"].as_str()?.to_owned(), row[LAG].clone()));
    rows.iter().filter_map(entry).collect::<Map<_, _>>().into()
}

/// Gives each node the largest lag that any has measured.
pub(super) fn combine(nodes: &mut [Value]) {
    let views: Vec<Value> =
        nodes.iter_mut().filter_map(|node| node.as_object_mut()?.remove(OF_ALL)).collect();
    for node in nodes {
        let id = node["id"].as_str().unwrap_or_default();
        node[LAG] = views.iter().filter_map(|view| view[id].as_u64()).max().into();
    }
}

/// Names the nodes that lag, if there are any.
pub(super) fn line(nodes: &[Value]) -> Option<String> {
    let lagging = |node: &Value| {
        let seconds = node[LAG].as_u64().filter(|seconds| SHOWN_FROM_SECONDS <= *seconds)?;
        Some(format!("{} {seconds} s", node["id"].as_str()?))
    };
    let all: Vec<String> = nodes.iter().filter_map(lagging).collect();
    (!all.is_empty()).then(|| format!("lag behind other replicas: {}", all.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_silent_node_gets_its_lag_from_the_others() {
        let view =
            |of_n3: u64| of_all(&[json!({"id": "n1", LAG: 0}), json!({"id": "n3", LAG: of_n3})]);
        let mut nodes = [
            json!({"id": "n1", OF_ALL: view(41)}),
            json!({"id": "n2", OF_ALL: view(42)}),
            json!({"id": "n3", "state": "silent"}),
        ];
        combine(&mut nodes);
        assert_eq!(nodes[..2], [json!({"id": "n1", LAG: 0}), json!({"id": "n2", LAG: null})]);
        assert_eq!(line(&nodes).as_deref(), Some("lag behind other replicas: n3 42 s"));
        assert_eq!(line(&nodes[..2]), None);
    }
}
