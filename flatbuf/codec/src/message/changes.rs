//! Changes: the keys that changed in some partitions after positions of the feed.

use std::time::Duration;

use bytes::Bytes;
use flatbuffers::{UnionWIPOffset, WIPOffset};
use tako_types::{Lsn, PartitionId, RecordStat, StepNumber, StoredKey, limits::TAIL_ENTRIES_MAX};

use super::{
    Request, Response,
    list::{
        Builder, check_columns, read_keys, read_partitions, slice_of, with_stats, write_bytes,
        write_keys, write_numbers, write_stats,
    },
};
use crate::{
    error::WireError,
    generated::rpc::{
        ChangesAnswer, ChangesAnswerArgs, ChangesRequest, ChangesRequestArgs, PositionList,
        PositionListArgs,
    },
};

/// How far the changes of one partition were reported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FeedPosition {
    /// All keys of the steps up to this one.
    pub step: StepNumber,
    /// And this many blocks of keys of the next step.
    pub blocks: u32,
    /// A hash of the node and its data folder whose tail was read; 0 for none.
    pub folder: u64,
    /// The end of the last reading that reached the tail's end. Each entry up to it was reported, or a later one of its
    /// key was.
    pub complete: Lsn,
    /// The tail was read up to this entry. An entry before it may have made way for a later one, which is not read yet.
    pub read: Lsn,
}

impl FeedPosition {
    /// True if everything was reported here that was reported at `other`.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        (other.step, other.blocks) <= (self.step, self.blocks)
            && self.folder == other.folder
            && other.complete <= self.complete
            && other.read <= self.read
    }
}

/// The state of a partition's feed after an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedProgress {
    /// The replica has no further changes.
    CaughtUp = 0,
    /// It may have more.
    More = 1,
    /// It does not vote, so another one must be asked.
    NoVote = 2,
    /// Changes after the position are no longer known.
    Gone = 3,
}

/// A request for changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangesQuery {
    /// The partitions, and the position in each.
    pub positions: Vec<(PartitionId, FeedPosition)>,
    /// The prefix of the [names](StoredKey::name) of the keys.
    pub name: Bytes,
    /// The answer ends soon after this many keys. With 0, it has only the step of each view.
    pub limit: u32,
    /// Time for which the replica waits for a change.
    pub wait: Duration,
}

/// The answer to a [`ChangesQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangedKeys {
    /// The positions after these keys.
    pub positions: Vec<(PartitionId, FeedPosition, FeedProgress)>,
    /// Keys in no order, each with the record that changed it. That may not be the newest one.
    pub keys: Vec<(StoredKey, RecordStat)>,
}

pub(super) fn write_request(
    builder: &mut Builder<'_>,
    query: &ChangesQuery,
) -> WIPOffset<UnionWIPOffset> {
    let args = ChangesRequestArgs {
        positions: Some(write_positions(builder, query.positions.iter().copied())),
        name: Some(write_bytes(builder, &query.name)),
        limit: query.limit,
        wait_ms: u32::try_from(query.wait.as_millis()).unwrap_or(u32::MAX),
    };
    ChangesRequest::create(builder, &args).as_union_value()
}

pub(super) fn read_request(whole: &Bytes, table: ChangesRequest<'_>) -> Result<Request, WireError> {
    Ok(Request::Changes(ChangesQuery {
        positions: read_positions(table.positions())?,
        name: slice_of(whole, table.name().bytes()),
        limit: table.limit(),
        wait: Duration::from_millis(table.wait_ms().into()),
    }))
}

pub(super) fn write_answer(
    builder: &mut Builder<'_>,
    changed: &ChangedKeys,
) -> WIPOffset<UnionWIPOffset> {
    let (rows, stats) = (changed.positions.iter(), changed.keys.iter().map(|(_, stat)| stat));
    let [micros, origins, expires_at_micros, value_bytes] =
        write_stats(builder, stats.clone()).map(Some);
    let args = ChangesAnswerArgs {
        positions: Some(write_positions(builder, rows.clone().map(|(p, at, _)| (*p, *at)))),
        progress: Some(write_numbers(builder, rows.map(|(.., progress)| *progress as u8))),
        keys: Some(write_keys(builder, changed.keys.iter().map(|(key, _)| key))),
        micros,
        origins,
        expires_at_micros,
        value_bytes,
        deleted: Some(write_numbers(builder, stats.map(|stat| stat.is_tombstone))),
    };
    ChangesAnswer::create(builder, &args).as_union_value()
}

pub(super) fn read_answer(whole: &Bytes, table: ChangesAnswer<'_>) -> Result<Response, WireError> {
    let positions = read_positions(table.positions())?;
    check_columns(positions.len(), &[table.progress().len()])?;
    let positions = positions.into_iter().zip(table.progress()).map(|((p, at), progress)| {
        let progress = match progress {
            0 => FeedProgress::CaughtUp,
            1 => FeedProgress::More,
            3 => FeedProgress::Gone,
            _ => FeedProgress::NoVote,
        };
        (p, at, progress)
    });
    let keys = read_keys(whole, table.keys(), TAIL_ENTRIES_MAX)?;
    let columns = [table.micros(), table.origins(), table.expires_at_micros(), table.value_bytes()];
    let keys = with_stats(keys, columns, Some(table.deleted()))?;
    Ok(Response::Changes(ChangedKeys { positions: positions.collect(), keys }))
}

fn write_positions<'a>(
    builder: &mut Builder<'a>,
    all: impl Iterator<Item = (PartitionId, FeedPosition)> + Clone,
) -> WIPOffset<PositionList<'a>> {
    let args = PositionListArgs {
        partitions: Some(write_numbers(builder, all.clone().map(|(p, _)| p.0))),
        steps: Some(write_numbers(builder, all.clone().map(|(_, at)| at.step.0))),
        blocks: Some(write_numbers(builder, all.clone().map(|(_, at)| at.blocks))),
        folders: Some(write_numbers(builder, all.clone().map(|(_, at)| at.folder))),
        complete: Some(write_numbers(builder, all.clone().map(|(_, at)| at.complete.0))),
        read: Some(write_numbers(builder, all.map(|(_, at)| at.read.0))),
    };
    PositionList::create(builder, &args)
}

fn read_positions(list: PositionList<'_>) -> Result<Vec<(PartitionId, FeedPosition)>, WireError> {
    let partitions = read_partitions(list.partitions())?;
    let columns = [list.steps(), list.folders(), list.complete(), list.read()];
    check_columns(partitions.len(), &columns.map(|column| column.len()))?;
    check_columns(partitions.len(), &[list.blocks().len()])?;
    let position = |(at, p)| {
        let [step, folder, complete, read] = columns.map(|column| column.get(at));
        let (step, blocks) = (StepNumber(step), list.blocks().get(at));
        (p, FeedPosition { step, blocks, folder, complete: Lsn(complete), read: Lsn(read) })
    };
    Ok(partitions.into_iter().enumerate().map(position).collect())
}
