//! The pages of one version of a segment.
//!
//! All pages of a short database are in memory, compressed. Those of a long one are *far*: in its runs (`stack.rs`),
//! in an uploaded file, or in a file of an object store. They are read when they are needed.

use std::sync::Arc;

use bytes::Bytes;
use tako_flatbuf::{PageRange, SegmentHead};
use tako_node_core::{
    budget::{Share, Stage},
    replication::QuorumClient,
};
use tako_sqlite::{Packed, Page, Pages, ScriptError, is_inner, page_of_file};
use tako_types::limits::SEGMENT_BYTES_MAX;
use tokio::time::timeout;

use super::{
    backing_file::BackingFile,
    head::{ContentId, pack},
    open_run::SharedRuns,
    sqlite_file::{BlankFile, SqliteFile},
    stack::{Location, Stack},
};
use crate::base::{SegmentError, SegmentId, deadline, off_the_runtime, work_on_pages};

/// Longest database that a process holds whole.
pub(crate) const WHOLE_BYTES_MAX: u64 = 16 << 20;
/// Bytes of pages that are copied to a file at once.
const COPIED_BYTES: usize = 4 << 20;
/// Pages that are sorted by their leaves before they are copied, so that each leaf is read about once.
const SORTED_PAGES: u32 = 1 << 16;

/// The pages of a segment; see the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Image {
    pub(crate) page_bytes: usize,
    pub(crate) count: u32,
    /// All pages, unless they are far.
    pub(crate) pages: Packed,
    pub(super) far: Option<Arc<Far>>,
    /// Present if it is a stored version whose pages are far, in runs.
    pub(crate) content: Option<ContentId>,
}

#[derive(Debug)]
pub(super) enum Far {
    Runs(Stack),
    File(SqliteFile),
    Stored(BackingFile),
}

/// Some pages of an image.
#[derive(Default)]
pub(super) struct Selection {
    /// Those at hand. The inner pages of the B-trees are among them, if they are known.
    pub(super) near: Packed,
    /// Numbers of the others.
    pub(super) far: Vec<u32>,
}

impl Selection {
    pub(super) fn add(&mut self, number: u32, location: Location) {
        match location.leaf {
            Some(_) => self.far.push(number),
            None => self.near.extend(location.near.map(|page| (number, page))),
        }
    }
}

impl Image {
    /// The image of a segment whose pages are all in `pages`.
    pub(crate) fn new(head: &SegmentHead, pages: Packed) -> Self {
        let (page_bytes, count) = (head.page_bytes as usize, head.page_count);
        Self { page_bytes, count, pages, ..Self::default() }
    }

    /// The image of an SQLite file, whose pages stay there.
    pub(crate) fn of_file(file: SqliteFile, page_bytes: usize) -> Self {
        let count = u32::try_from(file.bytes() / page_bytes.max(1) as u64).unwrap_or(u32::MAX);
        Self { page_bytes, count, far: Some(Arc::new(Far::File(file))), ..Self::default() }
    }

    /// The image of a segment whose pages are in a file of an object store.
    pub(super) fn of_backing_file(
        head: &SegmentHead,
        file: BackingFile,
    ) -> Result<Self, SegmentError> {
        Ok(Self { far: Some(Arc::new(Far::Stored(file))), ..Self::empty(head)? })
    }

    fn empty(head: &SegmentHead) -> Result<Self, SegmentError> {
        let image = Self::new(head, Packed::new());
        if SEGMENT_BYTES_MAX < image.bytes() {
            return Err(ScriptError::Damaged("its length is impossible".into()).into());
        }
        Ok(image)
    }

    /// Opens the pages that a head names. Returns `None` if a part is gone, because a newer head dropped it. Then the
    /// head must be read again.
    pub(super) async fn of_parts(
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        head: &SegmentHead,
        shared: &SharedRuns,
    ) -> Result<Option<Self>, SegmentError> {
        let image = Self::empty(head)?;
        if head.parts.is_empty() {
            return Ok(Some(Self { pages: head.pages.iter().cloned().collect(), ..image }));
        }
        let Some(stack) = Stack::open(client, id, head, shared).await? else { return Ok(None) };
        if image.bytes() <= WHOLE_BYTES_MAX && head.parts.iter().all(|part| !part.is_index) {
            return Ok(Some(Self { pages: stack.flattened(), ..image }));
        }
        Ok(Some(Self::of_stack(head, stack)))
    }

    pub(super) fn of_stack(head: &SegmentHead, stack: Stack) -> Self {
        let (far, content) = (Some(Arc::new(Far::Runs(stack))), Some(ContentId::in_head(head)));
        Self { far, content, ..Self::new(head, Packed::new()) }
    }

    pub(super) fn stack(&self) -> Option<&Stack> {
        match self.far.as_deref()? {
            Far::Runs(stack) => Some(stack),
            Far::File(_) | Far::Stored(_) => None,
        }
    }

    /// The pages in which two versions of a database may differ; `None` if that may be all.
    pub(crate) fn difference(&self, other: &Self) -> Option<Vec<u32>> {
        let (ContentId::Of { life, .. }, ContentId::Of { life: other_life, .. }) =
            (self.content?, other.content?)
        else {
            return None;
        };
        (life == other_life).then(|| self.stack()?.difference(other.stack()?))?
    }

    /// Waits for the memory to read a segment's pages and to hand them on: compressed, decompressed, and as a message
    /// or a file. The caller must hold no process.
    pub(crate) async fn share_for(
        client: &QuorumClient,
        head: &SegmentHead,
    ) -> Result<Share, SegmentError> {
        let bytes = head.bytes();
        let near =
            head.parts.iter().filter(|part| !part.is_index).map(|part| u64::from(part.bytes));
        let bytes = if bytes <= WHOLE_BYTES_MAX { 3 * bytes } else { near.sum() };
        let (budget, bytes) =
            (client.replica_client().budget(), usize::try_from(bytes).unwrap_or(usize::MAX));
        if let Some(share) = budget.try_take(Stage::Edit, bytes) {
            return Ok(share);
        }
        let share = timeout(deadline(client), Box::pin(budget.take(Stage::Edit, bytes))).await;
        share.map_err(|_| {
            SegmentError::Unavailable("the memory for requests is used up; try again".into())
        })
    }

    /// Length of the database.
    pub(crate) fn bytes(&self) -> u64 {
        self.page_bytes as u64 * u64::from(self.count)
    }

    /// True if all pages are in memory.
    pub(crate) fn is_near(&self) -> bool {
        self.far.is_none()
    }

    /// True if its pages are in a file of an object store.
    pub(crate) fn is_stored_file(&self) -> bool {
        matches!(self.far.as_deref(), Some(Far::Stored(_)))
    }

    /// The image with all its pages in memory.
    pub(crate) async fn load(self) -> Result<Self, SegmentError> {
        let pages = match self.far.as_deref() {
            None => return Ok(self),
            Some(Far::Stored(file)) => {
                let pages = file.pages().await?.into_iter();
                let packed = || {
                    pages
                        .map(|(number, page)| Ok::<_, SegmentError>((number, pack(&page)?)))
                        .collect()
                };
                work_on_pages::<Result<_, _>>(self.bytes() as usize, packed).await??
            }
            Some(_) => self.packed(&Vec::from_iter(1..=self.count)).await?,
        };
        Ok(Self { pages, far: None, content: None, ..self })
    }

    /// Pages as they are stored. Those that nobody has written are left out.
    pub(super) async fn packed(&self, numbers: &[u32]) -> Result<Packed, SegmentError> {
        match self.far.as_deref() {
            None => Ok(numbers
                .iter()
                .filter_map(|it| Some((*it, self.pages.get(it)?.clone())))
                .collect()),
            Some(Far::Runs(stack)) => stack.packed(numbers).await,
            Some(Far::File(file)) => {
                let (file, size, numbers) = (file.clone(), self.page_bytes, numbers.to_vec());
                let pages =
                    numbers.into_iter().map(move |it| Ok((it, pack(&page_in(&file, size, it)?)?)));
                off_the_runtime(|| pages.collect()).await?
            }
            Some(Far::Stored(file)) => {
                let mut pages = Packed::new();
                for number in numbers {
                    if let Some(page) = file.pages_at(*number, &mut (0..0)).await?.get(number) {
                        pages.insert(*number, pack(page)?);
                    }
                }
                Ok(pages)
            }
        }
    }

    /// Its pages in a range.
    pub(super) async fn select(&self, range: PageRange) -> Result<Selection, SegmentError> {
        let (mut pages, numbers) = (Selection::default(), range.first..=range.last.min(self.count));
        match self.far.as_deref() {
            None | Some(Far::Stored(_)) => pages.far.extend(numbers),
            Some(Far::Runs(stack)) => {
                let locations = stack.locate_all(range).await?;
                numbers.zip(locations).for_each(|(number, location)| pages.add(number, location));
            }
            Some(Far::File(file)) => {
                let (file, size) = (file.clone(), self.page_bytes);
                return off_the_runtime(move || {
                    for number in numbers {
                        let page = page_in(&file, size, number)?;
                        if is_inner(number, &page) {
                            pages.near.insert(number, pack(&page)?);
                        } else {
                            pages.far.push(number);
                        }
                    }
                    Ok(pages)
                })
                .await?;
            }
        }
        Ok(pages)
    }

    /// The pages in memory, decompressed.
    pub(crate) fn unpack(&self) -> Result<Pages, SegmentError> {
        let size = self.page_bytes;
        let unpack =
            |(number, page): (&u32, &Bytes)| Ok((*number, unpack_page(*number, page, size)?));
        self.pages.iter().map(unpack).collect()
    }

    /// The database as an SQLite file.
    pub(crate) async fn file(&self) -> Result<SqliteFile, SegmentError> {
        if let Some(Far::Stored(file)) = self.far.as_deref() {
            return file.download().await;
        }
        let (size, bytes) = (self.page_bytes, self.bytes());
        let mut file = off_the_runtime(move || BlankFile::new(bytes)).await??;
        for first in (1..=self.count).step_by(SORTED_PAGES as usize) {
            let last = self.count.min(first + (SORTED_PAGES - 1));
            let mut numbers = Vec::from_iter(first..=last);
            if let Some(stack) = self.stack() {
                let locations = stack.locate_all(PageRange { first, last }).await?;
                numbers.sort_by_key(|number| locations[(number - first) as usize].leaf);
            }
            for batch in numbers.chunks(COPIED_BYTES.div_ceil(size.max(1))) {
                let pages = self.packed(batch).await?;
                file = off_the_runtime(move || {
                    for (number, page) in pages {
                        file.write(
                            &unpack_page(number, &page, size)?,
                            size as u64 * u64::from(number - 1),
                        )?;
                    }
                    Ok::<_, SegmentError>(file)
                })
                .await??;
            }
        }
        Ok(off_the_runtime(|| file.finish()).await??)
    }
}

/// A page of a file.
pub(super) fn page_in(file: &SqliteFile, size: usize, number: u32) -> Result<Page, SegmentError> {
    let start = size as u64 * u64::from(number.saturating_sub(1));
    Ok(page_of_file(number, &file.read(start..start + size as u64)?))
}

/// Unpacks a page.
pub(crate) fn unpack_page(number: u32, packed: &[u8], size: usize) -> Result<Page, SegmentError> {
    let page = tako_sqlite::unpack_page(packed, size);
    let damaged = || ScriptError::Damaged(format!("page {number} cannot be read")).into();
    page.ok_or_else(damaged)
}
