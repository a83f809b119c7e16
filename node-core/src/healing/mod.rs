//! Background healing: reads stored data again, and repairs what has changed since it was written.
//!
//! ```text
//! schedule (turns) ───┐
//! jobs (by hand) ─────┴─► Healer ─► pass: rows, bypassing caches ─► check ─► mend
//!                           │                                         └─► audit of every replica
//!                           ├► journal: complete files ─► check ─► append entries again
//!                           └► orphans: unused files in the store (by hand only)
//! ```
//! In reading order: [`schedule`] and [`read_rate`] (when and how fast, pure) · [`healer`] (the
//! owner) · [`pass`] (a partition's snapshot) · [`pages`] · [`judging`] · [`mend`] (a bad record) · [`unrepaired`] ·
//! [`journal`] · [`orphans`] · [`stored_segments`] (heads without their pages). [`segments`] mends segments after a
//! loss, for refills and steps.
//!
//! One replica of each partition reads its snapshot once per interval, and each node reads its own
//! journal. Every replica compares its cache with the rows that were read. A node drops a partition
//! that it no longer replicates as soon as its records are covered (`node/moves.rs`); this needs no
//! interval.
//!
//! Calls: engine, replication (repairs), snapshotter (forced steps). Called by: node, replica.

mod healer;
mod journal;
mod judging;
mod mend;
mod orphans;
mod overdue;
mod pages;
mod pass;
mod read_rate;
mod schedule;
mod segments;
mod stored_segments;
mod unrepaired;

pub use healer::Healer;
pub(crate) use segments::Mender;
