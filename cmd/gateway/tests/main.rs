//! Tests of HTTP and memcached as clients see them, one file for each subject.
//!
//! All are one program, because each further one would compile and link all of Tako again.

mod common;

mod access;
mod batch;
mod browse;
mod changes;
mod connections;
mod db;
mod failed_writes;
mod guard;
mod health;
mod history;
mod listing;
mod many;
mod memcached;
mod memory;
mod metrics;
mod page;
mod routes;
mod signed;
mod sql;
mod store;
mod trough;
mod values;
