//! The part of a segment's head that names its earlier heads.

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use super::{all, length, some_column};
use crate::{
    error::WireError,
    generated::segment::{HistoryTable, HistoryTableArgs},
};

/// Flag of the records that hold a point, or a list of points.
pub const SEGMENT_POINT_FLAG: u32 = 2;

/// The past of a segment. Times are microseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SegmentHistory {
    /// The time at which the segment got its present content.
    pub since_micros: u64,
    /// The way in which it got it.
    pub cause: Cause,
    /// Nothing is known before this time.
    pub horizon_micros: u64,
    /// Earlier heads and lists of them, the oldest first.
    pub points: Vec<SegmentPoint>,
    /// Names with their times.
    pub marks: Vec<(String, u64)>,
    /// Bytes of the parts that were dropped since the last point.
    pub dropped_bytes: u64,
}

/// A part that holds an earlier head, or a list of such parts. It never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentPoint {
    /// Its number, which is a part of its key.
    pub id: u64,
    /// 0 for a head. A list has one more than its entries.
    pub level: u8,
    /// The cause of its first content.
    pub cause: Cause,
    /// The time at which its first content began.
    pub since_micros: u64,
    /// The time at which its last content was replaced.
    pub until_micros: u64,
    /// Bytes that are deleted when it has expired; 0 if release 0.2.0 has written this entry.
    pub bytes: u64,
}

/// The way in which a segment got a content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Cause {
    /// A transaction.
    #[default]
    Commit = 0,
    /// An uploaded file.
    Upload = 1,
    /// A copy of its own past.
    Restore = 2,
    /// A copy of another segment.
    Branch = 3,
    /// A file in an object store.
    File = 4,
    /// A compact copy of itself.
    Vacuum = 5,
    /// It was deleted, and only its past is left.
    Delete = 6,
}

impl Cause {
    /// Reads the stored number. The causes of later releases count as commits.
    #[must_use]
    pub fn from_number(number: u8) -> Self {
        let others =
            [Self::Upload, Self::Restore, Self::Branch, Self::File, Self::Vacuum, Self::Delete];
        others.into_iter().find(|cause| *cause as u8 == number).unwrap_or_default()
    }

    /// The word that users see.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Commit => "commit",
            Self::Upload => "upload",
            Self::Restore => "restore",
            Self::Branch => "branch",
            Self::File => "file",
            Self::Vacuum => "vacuum",
            Self::Delete => "delete",
        }
    }
}

impl SegmentHistory {
    pub(super) fn write<'a>(
        &self,
        builder: &mut FlatBufferBuilder<'a>,
    ) -> WIPOffset<HistoryTable<'a>> {
        let names: Vec<_> = self.marks.iter().map(|mark| builder.create_string(&mark.0)).collect();
        let has_sizes = self.points.iter().any(|point| 0 < point.bytes);
        let sized = if has_sizes { &self.points[..] } else { &[] };
        let args = HistoryTableArgs {
            since: self.since_micros,
            cause: self.cause as u8,
            horizon: self.horizon_micros,
            points: some_column(builder, &self.points, |point| point.id),
            point_levels: some_column(builder, &self.points, |point| point.level),
            point_causes: some_column(builder, &self.points, |point| point.cause as u8),
            point_since: some_column(builder, &self.points, |point| point.since_micros),
            point_until: some_column(builder, &self.points, |point| point.until_micros),
            mark_names: (!names.is_empty()).then(|| builder.create_vector(&names)),
            mark_times: some_column(builder, &self.marks, |mark| mark.1),
            point_bytes: some_column(builder, sized, |point| point.bytes),
            dropped_bytes: self.dropped_bytes,
        };
        HistoryTable::create(builder, &args)
    }

    pub(super) fn read(table: HistoryTable<'_>) -> Result<Self, WireError> {
        let (ids, levels, causes) = (table.points(), table.point_levels(), table.point_causes());
        let (since, until) = (table.point_since(), table.point_until());
        if [length(levels), length(causes), length(since), length(until)] != [length(ids); 4] {
            return Err(WireError::Field { field: "points" });
        }
        let (names, times) = (table.mark_names(), table.mark_times());
        if length(names) != length(times) {
            return Err(WireError::Field { field: "mark_names" });
        }
        let points = all(ids).zip(all(levels).zip(all(causes))).zip(all(since).zip(all(until)));
        let points = points.zip(all(table.point_bytes()).chain(std::iter::repeat(0)));
        let point = |(((id, (level, cause)), (since_micros, until_micros)), bytes)| SegmentPoint {
            id,
            level,
            cause: Cause::from_number(cause),
            since_micros,
            until_micros,
            bytes,
        };
        Ok(Self {
            since_micros: table.since(),
            cause: Cause::from_number(table.cause()),
            horizon_micros: table.horizon(),
            points: points.map(point).collect(),
            marks: all(names).map(str::to_owned).zip(all(times)).collect(),
            dropped_bytes: table.dropped_bytes(),
        })
    }
}
