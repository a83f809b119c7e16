//! Logs the automatic changes between two configurations, so that the events of every process show them.

use tako_types::config::Published;

/// Logs the nodes that the coordinator has added or removed, and the beginning and end of sleep.
pub fn log_changes(old: &Published, new: &Published) {
    match (old.is_asleep(), new.is_asleep()) {
        (false, true) => tracing::info!("the cluster sleeps: all data is in the object store"),
        (true, false) => tracing::info!("the cluster wakes up"),
        _ => {}
    }
    let (before, after) = (old.config.active_deployment(), new.config.active_deployment());
    if before.origin() != after.origin() || before.name == after.name {
        return;
    }
    for id in before.nodes().map(|node| &node.id).filter(|id| after.node(id).is_none()) {
        match before.automatic.joined.contains_key(id) {
            true => tracing::info!("{id} has left: other nodes have its partitions"),
            false => {
                tracing::warn!("{id} is replaced: other nodes have its partitions until it returns")
            }
        }
    }
    for id in after.nodes().map(|node| &node.id).filter(|id| before.node(id).is_none()) {
        let how = if after.automatic.joined.contains_key(id) { "has joined" } else { "is back" };
        tracing::info!("{id} {how}");
    }
}
