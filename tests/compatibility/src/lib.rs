//! Programs that were written against earlier releases. That they compile is the test.
//!
//! `client_COMMIT.rs` is `examples/client.rs` of that release, unchanged. `manual_COMMIT.rs` has the further calls
//! that its manual showed. Never edit them: if one does not compile, the change has broken a released program.
//! A release with a tag has that in place of `COMMIT`. The example of 0.2.0 is the same as that of 0.3.0.
#![allow(dead_code, clippy::all, reason = "the programs stay as they were, and are not run")]

mod client_0e0d9e5;
mod client_4ef743b;
mod client_v0_3_0;
mod manual_0e0d9e5;
mod manual_v0_3_0;
