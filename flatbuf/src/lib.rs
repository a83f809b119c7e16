//! FlatBuffers RPC: the codecs (`codec/`) and the transport (`rpc/`) under one name.
//!
//! The schemas are in `schemas/`, and `generate.sh` makes their code. Other crates depend on this one, so a type
//! can move between the two without a change to them.

pub use tako_codec::*;
pub use tako_rpc::*;

/// Entry points for fuzzers.
#[cfg(feature = "testing")]
pub mod fuzz {
    pub use tako_codec::fuzz::*;
    pub use tako_rpc::fuzz::*;
}
