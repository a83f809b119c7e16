//! Flushed: tells a replica which of its entries the log has.

use std::time::Duration;

use flatbuffers::{UnionWIPOffset, WIPOffset};
use tako_types::{Incarnation, Lsn, PartitionId, StepNumber};

use super::{
    Request,
    list::{Builder, check_columns, read_partitions, write_numbers},
};
use crate::{
    error::WireError,
    generated::rpc::{FlushedRequest, FlushedRequestArgs},
};

/// The part of a replica's tail that the log has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flushed {
    /// The partition.
    pub partition: PartitionId,
    /// The step on top of which the log has it.
    pub step: StepNumber,
    /// The last entry.
    pub upto: Lsn,
    /// The time until the next step is due.
    pub due_in: Duration,
}

pub(super) fn write_request(
    builder: &mut Builder<'_>,
    incarnation: Incarnation,
    all: &[Flushed],
) -> WIPOffset<UnionWIPOffset> {
    let args = FlushedRequestArgs {
        incarnation: incarnation.0,
        partitions: Some(write_numbers(builder, all.iter().map(|it| it.partition.0))),
        steps: Some(write_numbers(builder, all.iter().map(|it| it.step.0))),
        lsns: Some(write_numbers(builder, all.iter().map(|it| it.upto.0))),
        due_ms: Some(write_numbers(builder, all.iter().map(|it| it.due_in.as_millis() as u64))),
    };
    FlushedRequest::create(builder, &args).as_union_value()
}

pub(super) fn read_request(table: FlushedRequest<'_>) -> Result<Request, WireError> {
    let partitions = read_partitions(table.partitions())?;
    let columns = [table.steps(), table.lsns(), table.due_ms()];
    check_columns(partitions.len(), &columns.map(|column| column.len()))?;
    let row = |(at, partition)| {
        let [step, upto, due_ms] = columns.map(|column| column.get(at));
        Flushed {
            partition,
            step: StepNumber(step),
            upto: Lsn(upto),
            due_in: Duration::from_millis(due_ms),
        }
    };
    let all = partitions.into_iter().enumerate().map(row).collect();
    Ok(Request::Flushed { incarnation: Incarnation(table.incarnation()), all })
}
