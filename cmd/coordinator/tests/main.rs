//! Tests of coordinators with their own ports and a store, one file for each subject.
//!
//! All are one program, because each further one would compile and link all of Tako again.

mod common;

mod coordinator;
mod failover;
mod orders;
mod several;
