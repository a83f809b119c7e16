//! Builds small FlatBuffers in a reused buffer and copies them out. This costs less than allocating
//! a new builder for each.

use std::cell::RefCell;

use bytes::Bytes;
use flatbuffers::FlatBufferBuilder;

/// A builder that grew beyond this size is not kept.
const KEPT_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static BUILDER: RefCell<FlatBufferBuilder<'static>> = RefCell::default();
}

/// Returns the finished buffer and the result of `build`.
pub(crate) fn build<T>(build: impl FnOnce(&mut FlatBufferBuilder<'static>) -> T) -> (Bytes, T) {
    BUILDER.with(|kept| match kept.try_borrow_mut() {
        Ok(mut builder) => {
            builder.reset();
            let made = build_in(&mut builder, build);
            if KEPT_BYTES_MAX < made.0.len() {
                *builder = FlatBufferBuilder::default();
            }
            made
        }
        // Another build is in progress on this thread, so this one needs its own builder.
        Err(_) => build_in(&mut FlatBufferBuilder::default(), build),
    })
}

fn build_in<T>(
    builder: &mut FlatBufferBuilder<'static>,
    build: impl FnOnce(&mut FlatBufferBuilder<'static>) -> T,
) -> (Bytes, T) {
    let built = build(builder);
    (Bytes::copy_from_slice(builder.finished_data()), built)
}
