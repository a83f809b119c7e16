//! Change rows: the keys that each step wrote, which the feed reads once the tails have dropped them.
//!
//! ```text
//! 1 'c'                   the state
//! 1 'c' 'k' step block    up to 256 keys of a step
//! 1 'c' 't' step          the step's time and its number of blocks; read only to delete them
//! ```
//! Invariant: all steps after `State::floor` up to `State::last` have their rows. A step without the feed leaves the
//! state behind, so the gap is noticed. The layout is in docs/formats/snapshot.md.

#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzz;

use std::{ops::Bound, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use slatedb::{Db, WriteBatch};
use tako_types::{Lsn, RecordStat, StepNumber, StoredKey};

use crate::{
    PartitionReader, SnapshotError,
    rows::{CHANGES_KEY, STAT_BYTES, decode_stat, encode_stat},
};

const KEYS: u8 = b'k';
const TIME: u8 = b't';
const FORMAT: u8 = 1;
/// The stored time of a step that had none.
const UNDATED: u64 = 0;
const BLOCK_KEYS_MAX: usize = 256;
const BLOCK_BYTES_MAX: usize = 32 << 10;
/// Blocks that are read at once.
const PAGE_BLOCKS: usize = 16;
/// Old rows are deleted once they have outlived their time by this part of it, so that few steps search for them.
const LATE_PART: u32 = 8;
/// Most steps whose rows one step deletes for their age.
const EXPIRED_STEPS_MAX: usize = 4_096;

/// A key that a step writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The key.
    pub key: StoredKey,
    /// The data of its record.
    pub stat: RecordStat,
    /// The journal entry that held this very record in each of [`StepChanges::folders`]; 0 for none.
    pub lsns: Vec<Lsn>,
}

/// The input of a step for the feed.
#[derive(Debug, Clone, Default)]
pub struct StepChanges {
    /// The data folders whose tails the step gathered, by the numbers that cursors use.
    pub folders: Vec<u64>,
    /// The keys.
    pub keys: Vec<Changed>,
    /// The time, in microseconds since the Unix epoch. Without it, the step deletes no rows, and its own stay as long as
    /// those of the next step that has a time.
    pub now_micros: Option<u64>,
    /// Time for which rows are kept.
    pub keep: Duration,
    /// The last step after which acknowledged writes may have been lost.
    pub lost_after: Option<StepNumber>,
}

/// The value of the state row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct State {
    floor: StepNumber,
    last: StepNumber,
    /// The time of the oldest step that has rows and a time; `u64::MAX` if there is none.
    oldest_micros: u64,
    lost_after: Option<StepNumber>,
}

impl State {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::from(&[FORMAT][..]);
        let lost = self.lost_after.map_or(0, |step| step.0 + 1);
        for number in [self.floor.0, self.last.0, self.oldest_micros, lost] {
            out.put_u64(number);
        }
        out.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, SnapshotError> {
        if bytes.len() != 33 || bytes.get_u8() != FORMAT {
            return Err(damaged());
        }
        let [floor, last, oldest_micros, lost] = [(); 4].map(|()| bytes.get_u64());
        let lost_after = lost.checked_sub(1).map(StepNumber);
        Ok(Self { floor: StepNumber(floor), last: StepNumber(last), oldest_micros, lost_after })
    }
}

/// Some keys of one step.
#[derive(Debug, Clone)]
pub struct ChangeBlock {
    /// The step.
    pub step: StepNumber,
    /// The block's number within the step, from 0.
    pub number: u32,
    value: Bytes,
}

impl ChangeBlock {
    fn of(row: &[u8], value: Bytes) -> Option<Self> {
        let mut place = row.strip_prefix(CHANGES_KEY)?.strip_prefix(&[KEYS])?;
        let (step, number) = (place.try_get_u64().ok()?, place.try_get_u32().ok()?);
        Some(Self { step: StepNumber(step), number, value })
    }

    /// Calls `each` with every stored key, its record's data, and the entry that held the record in `folder`.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`].
    pub fn for_each(
        &self,
        folder: u64,
        each: impl FnMut(&[u8], RecordStat, Option<Lsn>),
    ) -> Result<(), SnapshotError> {
        self.read(folder, each).ok_or_else(damaged)
    }

    fn read(
        &self,
        folder: u64,
        mut each: impl FnMut(&[u8], RecordStat, Option<Lsn>),
    ) -> Option<()> {
        let mut rest = self.value.strip_prefix(&[FORMAT])?;
        let count = usize::from(rest.try_get_u16().ok()?);
        let (folders, _) = rest.split_off(..8 * count)?.as_chunks();
        let column = folders.iter().position(|it| u64::from_be_bytes(*it) == folder);
        while !rest.is_empty() {
            let length = usize::from(rest.try_get_u16().ok()?);
            let key = rest.split_off(..length).filter(|key| StoredKey::is_sound(key))?;
            let stat = decode_stat(rest.split_off(..STAT_BYTES)?)?;
            let (lsns, _) = rest.split_off(..8 * count)?.as_chunks();
            let lsn = column.map(|column| u64::from_be_bytes(lsns[column]));
            each(key, stat, lsn.filter(|lsn| 0 < *lsn).map(Lsn));
        }
        Some(())
    }
}

impl PartitionReader {
    async fn change_state(&self) -> Result<Option<State>, SnapshotError> {
        let read = async || {
            self.get(&Bytes::from_static(CHANGES_KEY)).await?.map(State::decode).transpose()
        };
        self.changes.get_or_try_init(read).await.copied()
    }

    /// True if this state has any change rows.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn has_changes(&self) -> Result<bool, SnapshotError> {
        Ok(self.change_state().await?.is_some())
    }

    /// The greatest [`StepChanges::lost_after`] so far.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn lost_after(&self) -> Result<Option<StepNumber>, SnapshotError> {
        Ok(self.change_state().await?.and_then(|state| state.lost_after))
    }

    /// The first blocks of the steps after `step`, without the first `blocks` of the next step. The flag is true if more
    /// may follow. `None` if some of these steps have no rows any more, or never had.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn changes_after(
        &self,
        step: StepNumber,
        blocks: u32,
    ) -> Result<Option<(Vec<ChangeBlock>, bool)>, SnapshotError> {
        let state = self.change_state().await?;
        if !state.is_some_and(|state| state.floor <= step && state.last == self.meta().step) {
            return Ok(None);
        }
        let first = block_key(StepNumber(step.0.saturating_add(1)), blocks);
        let range = (Bound::Included(first), Bound::Excluded(first_of(KEYS + 1)));
        let (rows, more) = self.rows(range, PAGE_BLOCKS).await?;
        let blocks = rows.into_iter().map(|(row, value)| ChangeBlock::of(&row, value));
        Ok(Some((blocks.collect::<Option<_>>().ok_or_else(damaged)?, more)))
    }
}

/// Adds the change rows of `step` to its batch, and deletes old ones. Without `changes`, it deletes all. Returns the new
/// state.
pub(crate) async fn write(
    (db, batch): (&Db, &mut WriteBatch),
    before: Option<State>,
    step: StepNumber,
    changes: Option<StepChanges>,
) -> Result<Option<State>, SnapshotError> {
    let previous = StepNumber(step.0 - 1);
    let empty =
        State { floor: previous, last: previous, oldest_micros: u64::MAX, lost_after: None };
    let mut state = before.unwrap_or(empty);
    let Some(changes) = changes else {
        if before.is_some() {
            expire(db, batch, &mut state, (u64::MAX, usize::MAX)).await?;
            batch.delete(CHANGES_KEY);
        }
        return Ok(None);
    };
    if state.last != previous {
        state.floor = previous;
    }
    let ago = |time: Duration| {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        changes.now_micros.map_or(0, |now| now.saturating_sub(micros))
    };
    if state.oldest_micros < ago(changes.keep.saturating_add(changes.keep / LATE_PART)) {
        expire(db, batch, &mut state, (ago(changes.keep), EXPIRED_STEPS_MAX)).await?;
    }
    let blocks = blocks_of(&changes);
    if !blocks.is_empty() {
        let mut time = BytesMut::from(&[FORMAT][..]);
        time.put_u64(changes.now_micros.unwrap_or(UNDATED));
        time.put_u32(blocks.len() as u32);
        batch.put_bytes(step_key(TIME, step).freeze(), time.freeze());
        state.oldest_micros = state.oldest_micros.min(changes.now_micros.unwrap_or(u64::MAX));
    }
    for (number, block) in (0..).zip(blocks) {
        batch.put_bytes(block_key(step, number), block.freeze());
    }
    state.last = step;
    state.lost_after = state.lost_after.max(changes.lost_after);
    batch.put_bytes(Bytes::from_static(CHANGES_KEY), state.encode());
    Ok(Some(state))
}

fn blocks_of(changes: &StepChanges) -> Vec<BytesMut> {
    let mut head = BytesMut::from(&[FORMAT][..]);
    head.put_u16(changes.folders.len() as u16);
    changes.folders.iter().for_each(|folder| head.put_u64(*folder));
    let (mut blocks, mut keys) = (Vec::<BytesMut>::new(), 0);
    for changed in &changes.keys {
        if keys == BLOCK_KEYS_MAX || blocks.last().is_none_or(|last| BLOCK_BYTES_MAX < last.len()) {
            blocks.push(head.clone());
            keys = 0;
        }
        let Some(out) = blocks.last_mut() else { continue };
        let key = changed.key.as_bytes();
        out.put_u16(key.len() as u16);
        out.put_slice(key);
        out.put_slice(&encode_stat(&changed.stat));
        changed.lsns.iter().for_each(|lsn| out.put_u64(lsn.0));
        keys += 1;
    }
    blocks
}

/// Deletes the rows of the oldest steps, as far as they are older than `before_micros`. `u64::MAX` deletes all.
async fn expire(
    db: &Db,
    batch: &mut WriteBatch,
    state: &mut State,
    (before_micros, steps_max): (u64, usize),
) -> Result<(), SnapshotError> {
    let mut times = db.scan(first_of(TIME)..first_of(TIME + 1)).await?;
    let (mut deleted, mut waiting) = (0, Vec::new());
    while let Some(row) = times.next().await? {
        let (step, micros, blocks) = time_of(&row.key, &row.value).ok_or_else(damaged)?;
        waiting.push((step, blocks));
        // Only a later step shows that this one is old.
        if micros == UNDATED && before_micros < u64::MAX {
            continue;
        }
        if before_micros <= micros || steps_max <= deleted {
            state.oldest_micros = micros;
            return Ok(());
        }
        for (step, blocks) in waiting.drain(..) {
            (0..blocks).for_each(|number| batch.delete(block_key(step, number)));
            batch.delete(step_key(TIME, step));
            state.floor = state.floor.max(step);
            deleted += 1;
        }
    }
    state.oldest_micros = u64::MAX;
    Ok(())
}

/// The step, the time and the number of blocks in a row of the kind [`TIME`].
fn time_of(row: &[u8], value: &[u8]) -> Option<(StepNumber, u64, u32)> {
    let step = row.strip_prefix(CHANGES_KEY)?.strip_prefix(&[TIME])?.try_get_u64().ok()?;
    let mut value = value.strip_prefix(&[FORMAT])?;
    Some((StepNumber(step), value.try_get_u64().ok()?, value.try_get_u32().ok()?))
}

/// True if a row that begins with [`CHANGES_KEY`] can be read.
pub(crate) fn is_sound(row: &[u8], value: Bytes) -> bool {
    match row.get(CHANGES_KEY.len()) {
        None => State::decode(value).is_ok(),
        Some(&TIME) => time_of(row, &value).is_some(),
        Some(_) => ChangeBlock::of(row, value).and_then(|it| it.read(0, |_, _, _| ())).is_some(),
    }
}

fn first_of(kind: u8) -> Bytes {
    [CHANGES_KEY, &[kind]].concat().into()
}

fn step_key(kind: u8, step: StepNumber) -> BytesMut {
    let mut key = BytesMut::from(first_of(kind));
    key.put_u64(step.0);
    key
}

fn block_key(step: StepNumber, number: u32) -> Bytes {
    let mut key = step_key(KEYS, step);
    key.put_u32(number);
    key.freeze()
}

fn damaged() -> SnapshotError {
    SnapshotError::Corrupt("a change row".to_owned())
}
