//! An object store that reads tables from their local copies or the hybrid cache, if these have them.

use std::{fmt, ops::Range, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt as _, stream::BoxStream};
use object_store::{
    CopyOptions, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
    path::Path,
};
use slatedb::object_store_tag::{ObjectStoreCallTag, TableStoreKind};

use super::Copies;
use crate::hybrid::Found;

#[derive(Debug)]
pub(super) struct LocalFirst {
    inner: Arc<dyn ObjectStore>,
    copies: Arc<Copies>,
}

impl LocalFirst {
    pub(super) fn new(inner: Arc<dyn ObjectStore>, copies: Arc<Copies>) -> Self {
        Self { inner, copies }
    }

    async fn read(&self, location: &Path, table: &str, options: &GetOptions) -> Option<GetResult> {
        let range = match &options.range {
            Some(GetRange::Bounded(range)) => range.clone(),
            Some(range) => range.as_range(self.copies.file(table)?.bytes).ok()?,
            None => 0..self.copies.file(table)?.bytes,
        };
        let found = self.copies.read(table, location, range.clone()).await?;
        Some(result(location, range, found))
    }

    /// Passes the store's answer on, and adds it to the hybrid cache if that takes it.
    async fn keep(&self, location: &Path, table: &str, answer: GetResult) -> Result<GetResult> {
        let Some(hybrid) = self.copies.hybrid().filter(|hybrid| hybrid.takes(&answer.range)) else {
            return Ok(answer);
        };
        let (range, table_bytes) = (answer.range.clone(), answer.meta.size);
        let found = Found { bytes: answer.bytes().await?, table_bytes };
        if found.bytes.len() as u64 == range.end - range.start {
            hybrid.keep(table, range.start, &found).await;
        }
        Ok(result(location, range, found))
    }
}

fn result(location: &Path, range: Range<u64>, found: Found) -> GetResult {
    let Found { bytes, table_bytes: size } = found;
    GetResult {
        payload: GetResultPayload::Stream(futures::stream::iter([Ok(bytes)]).boxed()),
        meta: ObjectMeta {
            location: location.clone(),
            last_modified: chrono::DateTime::UNIX_EPOCH,
            size,
            e_tag: None,
            version: None,
        },
        range,
        attributes: object_store::Attributes::default(),
        extensions: object_store::Extensions::default(),
    }
}

/// The name of the table that is stored at `location`; `None` for other objects.
fn table_at(location: &Path) -> Option<&str> {
    let (folder, file) = location.as_ref().rsplit_once('/')?;
    file.strip_suffix(".sst").filter(|_| folder.ends_with("/compacted"))
}

impl fmt::Display for LocalFirst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

#[async_trait]
impl ObjectStore for LocalFirst {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let Some(table) = table_at(location) else {
            return self.inner.put_opts(location, payload, options).await;
        };
        let put = self.inner.put_opts(location, payload.clone(), options).await?;
        self.copies.keep(table, payload);
        Ok(put)
    }

    /// SlateDB uploads tables above 10 MiB this way.
    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self.inner.put_multipart_opts(location, options).await?;
        Ok(match table_at(location) {
            Some(table) => self.copies.keep_parts(table, upload),
            None => upload,
        })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let Some(table) = table_at(location).filter(|_| !options.head) else {
            return self.inner.get_opts(location, options).await;
        };
        let tag = ObjectStoreCallTag::from_extensions(&options.extensions);
        if tag.as_ref().is_some_and(|tag| tag.retry.is_some()) {
            // SlateDB repeats a read after a wrong checksum, so the copy is damaged. In the hybrid cache, the
            // new answer replaces the old one.
            self.copies.remove(table);
        } else if let Some(found) = self.read(location, table, &options).await {
            return Ok(found);
        }
        let answer = self.inner.get_opts(location, options).await?;
        if self.copies.file(table).is_some_and(|file| file.bytes != answer.meta.size) {
            self.copies.remove(table);
        }
        // A compaction reads a table only once, and the table is obsolete afterwards.
        if tag.is_none_or(|tag| tag.kind != TableStoreKind::Compactor) {
            self.copies.was_asked(table, location, answer.meta.size);
        }
        self.keep(location, table, answer).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
