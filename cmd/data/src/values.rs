//! The commands for single values and prefixes, one in each file.

mod get;
mod ls;
mod put;
mod rm;
mod watch;

use std::ffi::OsString;

use clap::builder::{OsStringValueParser, TypedValueParser};
use tako_types::limits::KEY_BYTES_MAX;

pub(crate) use self::{
    get::{GetArgs, complete_expiry, read},
    ls::LsArgs,
    put::{PutArgs, write_request},
    rm::RmArgs,
    watch::WatchArgs,
};
use crate::text::escaped;

fn path_of(key: &[u8]) -> String {
    format!("/values/{}", escaped(key))
}

/// Parses a key or a prefix of any bytes. An empty one often comes from a variable that is not set.
fn key() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|key| match key.len() {
        1..=KEY_BYTES_MAX => Ok(key),
        bytes => Err(format!("it has {bytes} bytes; give 1 to {KEY_BYTES_MAX}")),
    })
}
