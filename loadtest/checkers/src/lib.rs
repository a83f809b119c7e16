//! Independent checkers of the answers that clients received.
//!
//! Input: a [`History`] (requests and answers of clients, with their times) and [`Dump`]s (final answers
//! for every key, from one replica or from a cluster rebuilt from the store). Output: [`Violation`]s, which
//! print the few operations that contradict a promise of Tako.
//!
//! Invariant: a checker never blames a history that a correct cluster could have produced. If an outcome is
//! unknown, every outcome is allowed. The checkers use no code of Tako, so a mistake there cannot hide
//! itself here. They use no clock and no async code. Only [`History::read`] and [`History::write`] do I/O.
//!
//! Two cases are outside the guarantee, so do not record them:
//! - a client's own timestamp below a tombstone that has been collected (`tombstone_grace`);
//! - values of keys that were written before the history began.
//!
//! ```text
//! history, dumps ─► keys (one view per key) ─► fresh, monotonic, rise, gone, kept, agree
//!                                           └► linear, between
//! (keys of edited values: linear alone; keys with siblings: siblings; listings: listed; SQL: transactions)
//!                                              report ◄─ check_all
//! ```

mod agree;
mod between;
mod dump;
mod edit;
mod floors;
mod fresh;
pub mod fuzz;
mod gone;
mod history;
mod kept;
mod keys;
mod linear;
mod listed;
mod monotonic;
mod operation;
mod report;
mod rise;
mod siblings;
mod transactions;
mod violation;

pub use agree::replicas_agree;
pub use between::nothing_lies_between;
pub use dump::{Answer, Dump};
pub use edit::{Edit, numbered};
pub use fresh::reads_are_fresh;
pub use gone::nothing_returns;
pub use history::{History, HistoryError};
pub use kept::{nothing_is_lost, rebuilt_from_store};
pub use linear::linearizable;
pub use listed::{Listing, listings_are_whole};
pub use monotonic::reads_are_monotonic;
pub use operation::{Op, Operation, Outcome, Seen, Version};
pub use report::{Check, Options, Report, check_all};
pub use rise::acks_rise;
pub use siblings::siblings_are_kept;
pub use transactions::{Transaction, TransactionOutcome, transactions_are_linearizable};
pub use violation::{Kind, Verdict, Violation};
