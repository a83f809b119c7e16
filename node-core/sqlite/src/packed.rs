//! Compressed pages: zstd, each page by itself.

use std::{cell::RefCell, collections::BTreeMap, io};

use bytes::{Buf as _, BufMut as _, Bytes};
use zstd::bulk::{Compressor, Decompressor};

use crate::{Database, Limits, Page, PageSource, Pages};

/// zstd's fastest ordinary level. Higher ones save little, because pages are short.
const LEVEL: i32 = 1;

// A new context takes longer than a page.
thread_local! {
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::default();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Compresses a page.
///
/// # Errors
/// zstd has no memory.
pub fn pack_page(page: &[u8]) -> io::Result<Bytes> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.set_compression_level(LEVEL)?;
        Ok(Bytes::copy_from_slice(&compressor.compress(page)?))
    })
}

/// Decompresses a page of this size; `None` if it is damaged.
#[must_use]
pub fn unpack_page(packed: &[u8], size: usize) -> Option<Page> {
    let page = DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress(packed, size));
    page.ok().filter(|page| page.len() == size).map(Into::into)
}

/// Appends a database for [`crate::worker::Order::Map`]. `count` is its length in pages.
pub fn put_packed(out: &mut Vec<u8>, page_bytes: usize, count: u32, pages: &BTreeMap<u32, Bytes>) {
    for number in [page_bytes as u32, count, pages.len() as u32] {
        out.put_u32(number);
    }
    for (number, page) in pages {
        out.put_u32(*number);
        out.put_u32(page.len() as u32);
        out.extend_from_slice(page);
    }
}

/// Reads what [`put_packed`] wrote. Only the pages that SQLite reads are decompressed.
pub(crate) fn take_packed(rest: &mut Bytes, limits: &Limits) -> io::Result<Database> {
    let (page_bytes, count) = (rest.try_get_u32()? as usize, rest.try_get_u32()?);
    let mut pages = BTreeMap::new();
    for _ in 0..rest.try_get_u32()? {
        let (number, length) = (rest.try_get_u32()?, rest.try_get_u32()? as usize);
        if rest.len() < length {
            return Err(io::ErrorKind::InvalidData.into());
        }
        pages.insert(number, rest.split_to(length));
    }
    Ok(Database::partial(page_bytes, count, Box::new(PackedPages { page_bytes, pages }), limits))
}

struct PackedPages {
    page_bytes: usize,
    pages: BTreeMap<u32, Bytes>,
}

impl PageSource for PackedPages {
    fn fetch(&mut self, number: u32) -> io::Result<Pages> {
        let Some(packed) = self.pages.get(&number) else { return Ok(Pages::new()) };
        let page = unpack_page(packed, self.page_bytes).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Pages::from([(number, page)]))
    }
}
