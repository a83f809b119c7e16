//! Computes the rows of a step from the gathered records, as a pure function.

use std::time::Duration;

use bytes::Bytes;
use tako_flatbuf::Record;
use tako_snapshot::{Changed, Coverage, DueRow, Meta, StepChanges, StepInput, StepRow};
use tako_types::{Incarnation, KeyMap, Kind, Lsn, NodeId, Version};

use super::gather::{Gathered, Pulled};
use crate::engine::{folder_number, is_watched};

/// Most due rows checked in one step.
pub(super) const DUE_ROWS_MAX: usize = 1 << 14;

/// Due rows, grouped by their treatment.
#[derive(Debug, Default)]
pub(super) struct Due {
    /// The record is still the tombstone or expired value for which the row was written.
    pub(super) purge: Vec<DueRow>,
    /// The key has a newer record, so the row is obsolete.
    pub(super) dropped: Vec<DueRow>,
}

/// Classifies one due row. If this step writes the same key, the row is left for a later step.
pub(super) fn sort_due(due: &mut Due, row: DueRow, stored: Option<Bytes>, gathered: &Gathered) {
    let record = stored.map(Record::decode);
    let record = match record {
        None => return due.dropped.push(row),
        Some(Ok(record)) => record,
        Some(Err(_)) => return,
    };
    if gathered.newest.contains_key(&record.key()) {
        return;
    }
    let gone = record.kind() == Kind::Tombstone || record.head().expires_at_micros > 0;
    if gone && record.version() == row.version {
        due.purge.push(row);
    } else {
        due.dropped.push(row);
    }
}

/// The coverage after a step. If `records` lacks some gathered entries, the coverage of their holders ends
/// before the first missing one.
pub(super) fn coverage(base: &Meta, gathered: &Gathered, records: &KeyMap<Record>) -> Coverage {
    let mut coverage = base.coverage.clone();
    for (node, pulled) in &gathered.pulled {
        let left_out = pulled
            .entries
            .iter()
            .filter(|(key, _)| !records.contains_key(*key))
            .map(|(_, (lsn, _, _))| *lsn)
            .min();
        let upto = left_out.map_or(pulled.upto, |lsn| Lsn(lsn.0 - 1).min(pulled.upto));
        let held = coverage.entry(node.clone()).or_default();
        if pulled.incarnation > held.0 {
            *held = (pulled.incarnation, upto);
        } else if pulled.incarnation == held.0 {
            held.1 = held.1.max(upto);
        }
    }
    coverage
}

/// The step's batch.
pub(super) fn step_input(
    base: &Meta,
    coverage: Coverage,
    records: KeyMap<Record>,
    due: Due,
    grace: Duration,
    now_micros: u64,
) -> StepInput {
    let highest = records.values().map(Record::version).fold(base.highest, Version::max);
    let mut due_rows = Vec::new();
    let rows = records
        .into_values()
        .map(|record| {
            let key = record.key().as_bytes().clone();
            due_rows.extend(DueRow::of(&key, &record.stat(), grace, now_micros));
            StepRow {
                key,
                stat: record.stat(),
                newest: record.version() > base.highest,
                record: record.bytes().clone(),
            }
        })
        .collect();
    StepInput {
        rows,
        due: due_rows,
        purge: due.purge,
        drop_due: due.dropped,
        coverage,
        highest,
        ..StepInput::default()
    }
}

/// The keys of a step for the feed, each with the entries that held its record.
pub(super) fn changes(gathered: &Gathered, records: &KeyMap<Record>) -> StepChanges {
    let watched = records.iter().filter(|(key, _)| is_watched(key.as_bytes()));
    let changed = watched.map(|(key, record)| {
        let lsn = |pulled: &Pulled| match pulled.entries.get(key) {
            Some(&(lsn, version, crc)) if (version, crc) == (record.version(), record.crc()) => lsn,
            _ => Lsn(0),
        };
        let lsns = gathered.pulled.values().map(lsn).collect();
        Changed { key: key.clone(), stat: record.stat(), lsns }
    });
    let mut keys: Vec<_> = changed.collect();
    keys.sort_unstable_by_key(|changed| changed.stat.version);
    let folders = gathered.pulled.iter().map(|(node, it)| folder_number(node, it.incarnation));
    StepChanges { folders: folders.collect(), keys, ..StepChanges::default() }
}

/// Closes the folders of nodes that the configuration no longer names. If such a node returned, its
/// records could be older than those purged now, so it must start again with a new folder. All
/// other nodes were asked for their entries.
///
/// `known` lists the newest known folder of each node; folders that no step ever pulled from are
/// closed too.
pub(super) fn close_gone(
    coverage: &mut Coverage,
    known: Vec<(NodeId, Incarnation)>,
    is_there: impl Fn(&NodeId) -> bool,
) {
    for (node, folder) in known {
        if !is_there(&node) {
            let at = coverage.entry(node).or_default();
            at.0 = at.0.max(folder);
        }
    }
    for (_, at) in coverage.iter_mut().filter(|(node, _)| !is_there(node)) {
        // A new folder is far above this, even after many such steps (`Incarnation::is_closed_by`).
        *at = (Incarnation(at.0.0.saturating_add(1)), Lsn(0));
    }
}

#[cfg(test)]
mod tests;
