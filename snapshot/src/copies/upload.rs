//! A multipart upload that also writes a copy of the table to the disk.

use std::{fmt, io, sync::Arc};

use async_trait::async_trait;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use tokio::{sync::oneshot, task::JoinHandle};

use super::{Copies, file::Part};

/// Sends each part to the store and writes it to a file at the same time.
pub(super) struct CopiedUpload {
    inner: Box<dyn MultipartUpload>,
    copies: Arc<Copies>,
    table: String,
    part: Arc<Part>,
    bytes: u64,
    writing: Vec<JoinHandle<io::Result<()>>>,
}

impl CopiedUpload {
    pub(super) fn new(
        inner: Box<dyn MultipartUpload>,
        copies: Arc<Copies>,
        table: &str,
        part: Part,
    ) -> Self {
        let (table, part) = (table.to_owned(), Arc::new(part));
        Self { inner, copies, table, part, bytes: 0, writing: Vec::new() }
    }

    async fn keep(&mut self) -> io::Result<()> {
        for written in self.writing.drain(..) {
            written.await.map_err(io::Error::other)??;
        }
        // The size is known only now, so make room afterwards.
        if self.copies.await_room(self.bytes, 0).await {
            self.copies.add(&self.table, self.part.finish()?);
        }
        Ok(())
    }
}

impl fmt::Debug for CopiedUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CopiedUpload").field("inner", &self.inner).finish_non_exhaustive()
    }
}

#[async_trait]
impl MultipartUpload for CopiedUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (part, payload, at) = (self.part.clone(), data.clone(), self.bytes);
        self.bytes += data.content_length() as u64;
        let (writes, written) = oneshot::channel::<()>();
        self.writing.push(tokio::task::spawn_blocking(move || {
            let _until_written = writes;
            part.write(&payload, at)
        }));
        let sending = self.inner.put_part(data);
        // The caller limits the parts in memory, so a part counts until the disk has it too.
        Box::pin(async move { tokio::join!(sending, written).0 })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let put = self.inner.complete().await?;
        if let Err(error) = self.keep().await {
            self.copies.refused(&error);
        }
        Ok(put)
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}
