//! Finds the groups in the bytes of one file. Pure: any bytes give a result, never a panic.
//!
//! Invariant: every reported group is intact, belongs to this file, and follows the previous ones
//! in LSN order. `damage` gives the first place where data is missing before or between groups.

use tako_types::{ClusterId, Lsn};

use crate::format::{ALIGN, FILE_HEADER_BYTES, FileHeader, GroupHeader, GroupKind};

/// Contents of one file.
#[derive(Debug, Clone)]
pub(crate) struct Parsed {
    pub(crate) header: FileHeader,
    pub(crate) seed: u32,
    /// Offsets and headers of the intact groups, without the seal.
    pub(crate) groups: Vec<(u64, GroupHeader)>,
    pub(crate) sealed: bool,
    /// Offset of the last intact group, which may be the seal.
    pub(crate) last: Option<u64>,
    /// Offset after the last intact group.
    pub(crate) end: u64,
    /// Offset after the last nonzero byte; above `end` if the last group is torn.
    pub(crate) torn_end: u64,
    /// LSN of the first entry after this file.
    pub(crate) next_lsn: Lsn,
    /// The highest number that any group gives for the oldest needed file.
    pub(crate) oldest_file: u64,
    /// Offset and description of the first damage.
    pub(crate) damage: Option<(u64, String)>,
}

/// Reads file `file` of `cluster`; the error says why it is not a valid one.
pub(crate) fn parse(bytes: &[u8], file: u64, cluster: ClusterId) -> Result<Parsed, String> {
    let (header, seed) = FileHeader::decode(bytes)?;
    if header.cluster != cluster {
        return Err(format!("belongs to cluster {:032x}", header.cluster.0));
    }
    if header.file != file {
        return Err(format!("the header names file {}", header.file));
    }
    let mut parsed = Parsed {
        header,
        seed,
        groups: Vec::new(),
        sealed: false,
        last: None,
        end: FILE_HEADER_BYTES,
        torn_end: FILE_HEADER_BYTES,
        next_lsn: header.first_lsn,
        oldest_file: header.oldest_file,
        damage: None,
    };
    if bytes.len() as u64 != header.file_bytes {
        let reason = format!("{} bytes long, expected {}", bytes.len(), header.file_bytes);
        parsed.damage = Some((0, reason));
    }
    let used = used_bytes(bytes);
    let mut previous = 0;
    while !parsed.sealed {
        let at = parsed.end;
        let Some((offset, group)) = next_group(bytes, used, &parsed) else { break };
        if offset != at {
            parsed.damage.get_or_insert((at, "a bad group is followed by an intact one".into()));
        } else if group.first_lsn != parsed.next_lsn || group.previous != previous {
            let due = parsed.next_lsn;
            let reason = format!(
                "a group does not continue the one before it: LSN {}, expected {due}",
                group.first_lsn
            );
            parsed.damage.get_or_insert((at, reason));
        }
        previous = offset;
        parsed.last = Some(offset);
        parsed.end = group.end(offset);
        parsed.next_lsn = group.next_lsn();
        parsed.oldest_file = parsed.oldest_file.max(group.oldest_file);
        match group.kind {
            GroupKind::Seal => parsed.sealed = true,
            GroupKind::Entries => parsed.groups.push((offset, group)),
        }
    }
    parsed.torn_end = parsed.end.max(used);
    Ok(parsed)
}

/// Offset after the last nonzero byte. A new file has megabytes of zeros, so whole blocks are compared first.
fn used_bytes(mut bytes: &[u8]) -> u64 {
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1)
}

/// The first intact group of this file at or after `parsed.end`. None begins in the zeros after `used`.
fn next_group(bytes: &[u8], used: u64, parsed: &Parsed) -> Option<(u64, GroupHeader)> {
    (parsed.end..used).step_by(ALIGN as usize).find_map(|offset| {
        let group = GroupHeader::decode(bytes, offset, parsed.seed)?;
        let fits = group.file == parsed.header.file && parsed.next_lsn <= group.first_lsn;
        fits.then_some((offset, group))
    })
}
