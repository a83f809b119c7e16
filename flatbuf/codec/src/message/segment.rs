//! Codec of requests on segments. The request and the answer travel as attachments, which `tako-segments`
//! interprets.

use bytes::Bytes;
use flatbuffers::{UnionWIPOffset, WIPOffset};
use tako_types::PartitionId;

use super::{Request, Response, list::Builder};
use crate::{
    error::WireError,
    generated::rpc::{
        SegmentAnswer, SegmentAnswerArgs, SegmentRequest as SegmentRequestTable, SegmentRequestArgs,
    },
};

pub(super) fn write_request(
    builder: &mut Builder<'_>,
    partition: PartitionId,
) -> WIPOffset<UnionWIPOffset> {
    let args = SegmentRequestArgs { partition: partition.0 };
    SegmentRequestTable::create(builder, &args).as_union_value()
}

pub(super) fn read_request(
    table: SegmentRequestTable<'_>,
    attachments: Vec<Bytes>,
) -> Result<Request, WireError> {
    let [call, body] = two(attachments)?;
    Ok(Request::Segment { partition: PartitionId(table.partition()), call, body })
}

pub(super) fn write_answer(builder: &mut Builder<'_>) -> WIPOffset<UnionWIPOffset> {
    SegmentAnswer::create(builder, &SegmentAnswerArgs {}).as_union_value()
}

pub(super) fn read_answer(attachments: Vec<Bytes>) -> Result<Response, WireError> {
    let [answer, body] = two(attachments)?;
    Ok(Response::Segment { answer, body })
}

fn two(attachments: Vec<Bytes>) -> Result<[Bytes; 2], WireError> {
    attachments.try_into().map_err(|_| WireError::Lengths { what: "number of attachments" })
}
