//! Turns a configuration into the document that is published.
//!
//! Pure. Assigning epoch numbers, and storing and sending documents, is the work of
//! `tako-coordinator`.

use std::{collections::BTreeMap, sync::Arc};

use tako_types::{
    NodeId,
    config::{Config, Deployment, Migration, Published, PublishedError, Table},
};

use crate::{table, table_after, zones::Zones};

/// Makes the document for `config` with the epoch number `number`, including its tables.
///
/// If `in_force` has a table for a deployment, the new table starts from it. Otherwise it starts
/// from the table of the active deployment. So no partition moves without need.
///
/// # Errors
/// [`PublishedError`] if the configuration did not come from [`Config::parse`].
pub fn publish(
    config: Arc<Config>,
    number: u64,
    in_force: Option<&Published>,
) -> Result<Published, PublishedError> {
    publish_migration(config, number, None, in_force)
}

/// Like [`publish`], for a document that contains the state of a migration.
///
/// # Errors
/// As [`publish`]; also if the migration does not fit the configuration.
pub fn publish_migration(
    config: Arc<Config>,
    number: u64,
    migration: Option<Migration>,
    in_force: Option<&Published>,
) -> Result<Published, PublishedError> {
    let other = migration.as_ref().map(|migration| &migration.other);
    // If the deployment does not exist, `Published::new` rejects the document below.
    let other = other.and_then(|name| config.deployments.get(name));
    let tables: BTreeMap<String, Table> = std::iter::once(config.active_deployment())
        .chain(config.target_deployment())
        .chain(other)
        .map(|deployment| {
            let rows = match in_force.map(|published| base(published, &deployment.name)) {
                None => table(deployment, config.partitions),
                Some((before, rows))
                    if before.name != deployment.name && before.origin() == deployment.origin() =>
                {
                    table_by_nodes(before, rows, deployment, config.partitions)
                }
                Some((before, rows)) => table_after(before, rows, deployment, config.partitions),
            };
            // A deployment has at most 1,024 buckets.
            let narrow = |row: Vec<usize>| row.into_iter().map(|index| index as u16).collect();
            (deployment.name.clone(), rows.into_iter().map(narrow).collect())
        })
        .collect();
    let mut next = Published::new(number, config, tables, migration)?;
    next.woken_by = in_force.and_then(|before| next.waker_after(before));
    Ok(next)
}

/// Like [`table_after`], for an automatic move. It renames buckets, so they are matched by their nodes.
fn table_by_nodes(
    before: &Deployment,
    rows: &Table,
    deployment: &Deployment,
    partitions: u32,
) -> Vec<Vec<usize>> {
    if deployment.buckets.iter().any(|bucket| 1 < bucket.nodes.len()) {
        return table(deployment, partitions);
    }
    let mut flat = before.flattened();
    let position =
        |id: &NodeId| flat.buckets.partition_point(|it| it.name.as_str() < id.as_str()) as u16;
    let row = |row: &Vec<u16>| {
        let nodes = row.iter().flat_map(|index| &before.buckets[usize::from(*index)].nodes);
        nodes.map(|node| position(&node.id)).collect()
    };
    let rows: Table = rows.iter().map(row).collect();
    for bucket in &mut flat.buckets {
        let same = deployment.buckets.iter().find(|it| it.nodes[0].id == bucket.nodes[0].id);
        bucket.name = same.map(|it| it.name.clone()).unwrap_or_default();
    }
    // Buckets of different sizes give rows of different lengths, which must not count as the same layout.
    flat.buckets_per_key = rows.iter().map(Vec::len).min().unwrap_or(0);
    table_after(&flat, &rows, deployment, partitions)
}

/// The table that the deployment `name` starts from: its own one in force, otherwise that of the
/// active deployment.
fn base<'a>(in_force: &'a Published, name: &str) -> (&'a Deployment, &'a Table) {
    match (in_force.config.deployments.get(name), in_force.table_of(name)) {
        (Some(deployment), Some(rows)) => (deployment, rows),
        _ => (in_force.config.active_deployment(), in_force.table()),
    }
}

/// Warns about partitions of the active deployment that accept no writes while one zone is down.
#[must_use]
pub fn zone_warnings(published: &Published) -> Vec<String> {
    let zones = Zones::of(published.config.active_deployment());
    let harmed: Vec<String> = published
        .partitions()
        .zip(published.table())
        .filter(|(_, row)| zones.is_harmed(row.iter().map(|index| usize::from(*index))))
        .map(|(partition, _)| partition.to_string())
        .collect();
    if harmed.is_empty() {
        return Vec::new();
    }
    vec![format!(
        "{} of {} partitions have a majority of their replicas in one zone: {}",
        harmed.len(),
        published.table().len(),
        harmed.join(", ")
    )]
}

/// Counts the (partition, bucket) places that are only in the second table: the places that must be
/// filled when it replaces the first. Buckets are identified by name.
#[must_use]
pub fn movement(from: (&Deployment, &[Vec<usize>]), to: (&Deployment, &[Vec<usize>])) -> usize {
    let names = |deployment: &'_ Deployment, row: &[usize]| -> Vec<String> {
        row.iter().map(|index| deployment.buckets[*index].name.clone()).collect()
    };
    from.1
        .iter()
        .zip(to.1)
        .map(|(before, after)| {
            let before = names(from.0, before);
            names(to.0, after).iter().filter(|name| !before.contains(name)).count()
        })
        .sum()
}
