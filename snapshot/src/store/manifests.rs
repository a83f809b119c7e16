//! Gives SlateDB's manifests a checksum. They have none of their own, and a changed bit in one can hide records.
//!
//! ```text
//! version (2) │ offset of the root (4) │ MARK (8) │ checksum (16) │ rest of the FlatBuffer
//! ```
//! The offset skips the two added fields, and all other offsets of a FlatBuffer are relative. So SlateDB reads such a
//! manifest as it is, also in earlier releases. The manifests of those releases lack the mark, and pass unchecked.

use std::{fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    path::Path,
};
use slatedb_common::retry::NonRetryable;
use xxhash_rust::xxh3::Xxh3Default;

const MARK: &[u8; 8] = b"takosum1";
/// Bytes of the mark and the checksum. A multiple of 8 keeps the FlatBuffer's fields aligned.
const ADDED_BYTES: u32 = 24;

/// The source of the store's error for a damaged manifest.
#[derive(Debug, thiserror::Error)]
#[error("{0} does not match its checksum")]
pub(crate) struct WrongChecksum(Path);

/// Passes all calls on. It adds a checksum to each new manifest, and checks each manifest that is read whole.
#[derive(Debug)]
pub(super) struct CheckedManifests(pub(super) Arc<dyn ObjectStore>);

fn is_manifest(path: &Path) -> bool {
    path.as_ref().ends_with(".manifest")
}

fn checksum(header: &[u8], body: &[u8]) -> [u8; 16] {
    let mut hash = Xxh3Default::new();
    hash.update(header);
    hash.update(body);
    hash.digest128().to_be_bytes()
}

/// The manifest with a checksum; `None` if it has one already, or is no FlatBuffer.
fn with_checksum(manifest: &[u8]) -> Option<Bytes> {
    let (version, buffer) = manifest.split_at_checked(2)?;
    let (root, body) = buffer.split_first_chunk().filter(|(_, body)| !body.starts_with(MARK))?;
    let root = u32::from_le_bytes(*root).checked_add(ADDED_BYTES)?;
    let header = [version, &root.to_le_bytes()].concat();
    Some([&header[..], MARK, &checksum(&header, body), body].concat().into())
}

fn is_damaged(manifest: &[u8]) -> bool {
    let Some((header, rest)) = manifest.split_at_checked(6) else { return true };
    let Some(rest) = rest.strip_prefix(MARK) else { return false };
    rest.split_first_chunk().is_none_or(|(saved, body)| *saved != checksum(header, body))
}

impl fmt::Display for CheckedManifests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[async_trait]
impl ObjectStore for CheckedManifests {
    async fn put_opts(&self, at: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let checked = is_manifest(at).then(|| with_checksum(&Bytes::from(data.clone()))).flatten();
        self.0.put_opts(at, checked.map_or(data, PutPayload::from), opts).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        if !is_manifest(at) || options.head || options.range.is_some() {
            return self.0.get_opts(at, options).await;
        }
        let found = self.0.get_opts(at, options).await?;
        let (meta, range) = (found.meta.clone(), found.range.clone());
        let (attributes, extensions) = (found.attributes.clone(), found.extensions.clone());
        let manifest = found.bytes().await?;
        if is_damaged(&manifest) {
            let source = NonRetryable(WrongChecksum(at.clone()).into()).into();
            return Err(Error::Generic { store: "manifest", source });
        }
        let payload = GetResultPayload::Stream(stream::iter([Ok(manifest)]).boxed());
        Ok(GetResult { payload, meta, range, attributes, extensions })
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.0.put_multipart_opts(at, opts).await
    }

    async fn get_ranges(&self, at: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.0.get_ranges(at, ranges).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.0.copy_opts(from, to, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.0.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.0.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.0.list_with_delimiter(prefix).await
    }
}
