//! A snapshot's meta row: step number, coverage and highest version, and their encoding.
//!
//! Invariant: coverage never shrinks and never goes back. It has one entry per node id, which is never
//! removed. The first byte is the version of the format; the layout is in docs/formats/snapshot.md.

use std::{collections::BTreeMap, ops::Range};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tako_types::{Incarnation, Lsn, NodeId, StepNumber, Version};

/// For each node id: the snapshot holds all of that incarnation's journal up to that LSN.
pub type Coverage = BTreeMap<NodeId, (Incarnation, Lsn)>;

const FORMAT: u8 = 1;
/// The format of a row with a [`LogMark`]. Earlier releases refuse it, so they cannot overlook the log.
const FORMAT_WITH_LOG: u8 = 2;

/// A snapshot's description of itself. Each step commits it in the same batch as the records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Meta {
    /// Number of the step that wrote this row; 0 in a database without a step.
    pub step: StepNumber,
    /// Part of each node's journal that the snapshot holds.
    pub coverage: Coverage,
    /// At or above the version of every record that was ever in the snapshot.
    pub highest: Version,
    /// Present if the log or the history was on.
    pub log: Option<LogMark>,
}

/// A step's place in the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogMark {
    /// The folder of the process that wrote the step. No other process flushes on top of it.
    pub writer: String,
    /// The time of the step, in microseconds since the Unix epoch.
    pub micros: u64,
    /// The numbers of that process's objects that may have sections on top of the step.
    pub objects: Range<u64>,
    /// The replicas whose tails these sections hold. Without any, no section follows the step.
    pub nodes: Vec<NodeId>,
}

impl Meta {
    /// The mark, if the log may hold writes that this step lacks.
    #[must_use]
    pub fn open_log(&self) -> Option<&LogMark> {
        self.log.as_ref().filter(|mark| !mark.nodes.is_empty())
    }

    /// The meta row after one more step. Coverage entries only move forward.
    pub(crate) fn advanced(&self, coverage: &Coverage, highest: Version) -> Self {
        let mut next = self.clone();
        next.step = StepNumber(self.step.0 + 1);
        next.highest = self.highest.max(highest);
        for (node, at) in coverage {
            let entry = next.coverage.entry(node.clone()).or_default();
            *entry = (*entry).max(*at);
        }
        next
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(32 + self.coverage.len() * 32);
        out.put_u8(if self.log.is_some() { FORMAT_WITH_LOG } else { FORMAT });
        out.put_u64(self.step.0);
        out.put_u64(self.highest.micros);
        out.put_u64(self.highest.origin);
        out.put_u32(u32::try_from(self.coverage.len()).unwrap_or(u32::MAX));
        for (node, (incarnation, lsn)) in &self.coverage {
            put_name(&mut out, node.as_str());
            out.put_u64(incarnation.0);
            out.put_u64(lsn.0);
        }
        if let Some(LogMark { writer, micros, objects, nodes }) = &self.log {
            put_name(&mut out, writer);
            for number in [*micros, objects.start, objects.end, nodes.len() as u64] {
                out.put_u64(number);
            }
            nodes.iter().for_each(|node| put_name(&mut out, node.as_str()));
        }
        out.freeze()
    }

    /// Decodes the bytes of [`Self::encode`]. The error text says what is wrong with them.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, String> {
        let format = bytes.try_get_u8().map_err(short)?;
        if ![FORMAT, FORMAT_WITH_LOG].contains(&format) {
            return Err(format!(
                "meta row has format {format}, this program knows {FORMAT} and {FORMAT_WITH_LOG}"
            ));
        }
        let step = StepNumber(bytes.try_get_u64().map_err(short)?);
        let highest = Version {
            micros: bytes.try_get_u64().map_err(short)?,
            origin: bytes.try_get_u64().map_err(short)?,
        };
        let count = bytes.try_get_u32().map_err(short)?;
        let mut coverage = Coverage::new();
        for _ in 0..count {
            let name = name(&mut bytes)?;
            let incarnation = Incarnation(bytes.try_get_u64().map_err(short)?);
            let lsn = Lsn(bytes.try_get_u64().map_err(short)?);
            coverage.insert(NodeId::new(&name), (incarnation, lsn));
        }
        let log = (format == FORMAT_WITH_LOG).then(|| mark(&mut bytes)).transpose()?;
        if bytes.is_empty() {
            Ok(Self { step, coverage, highest, log })
        } else {
            Err(format!("meta row has {} bytes too many", bytes.len()))
        }
    }
}

fn mark(bytes: &mut Bytes) -> Result<LogMark, String> {
    let writer = name(bytes)?;
    let mut number = || bytes.try_get_u64().map_err(short);
    let (micros, objects, count) = (number()?, number()?..number()?, number()?);
    let nodes =
        (0..count).map(|_| name(bytes).map(|name| NodeId::new(&name))).collect::<Result<_, _>>()?;
    Ok(LogMark { writer, micros, objects, nodes })
}

pub(crate) fn put_name(out: &mut BytesMut, name: &str) {
    out.put_u16(u16::try_from(name.len()).unwrap_or(u16::MAX));
    out.put_slice(name.as_bytes());
}

pub(crate) fn name(bytes: &mut Bytes) -> Result<String, String> {
    let length = usize::from(bytes.try_get_u16().map_err(short)?);
    if bytes.len() < length {
        return Err("meta row is cut short".to_owned());
    }
    String::from_utf8(bytes.split_to(length).into())
        .map_err(|_| "a node id is not UTF-8".to_owned())
}

fn short(_: bytes::TryGetError) -> String {
    "meta row is cut short".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Meta {
        Meta {
            step: StepNumber(7),
            coverage: BTreeMap::from([
                (NodeId::new("n1"), (Incarnation(3), Lsn(500))),
                (NodeId::new("n2"), (Incarnation(1), Lsn(0))),
            ]),
            highest: Version { micros: 0x0102, origin: 0xff },
            log: None,
        }
    }

    /// A change of these golden bytes is a change of the format.
    #[test]
    fn the_meta_row_has_these_bytes() {
        let golden = "01\
            0000000000000007\
            000000000000010200000000000000ff\
            00000002\
            00026e31000000000000000300000000000001f4\
            00026e3200000000000000010000000000000000";
        let hex: String = sample().encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, golden);
        assert_eq!(Meta::decode(sample().encode()), Ok(sample()));
    }

    #[test]
    fn a_mark_follows_the_coverage_in_a_format_of_its_own() {
        let log = Some(LogMark {
            writer: "w".into(),
            micros: 1,
            objects: 2..3,
            nodes: vec![NodeId::new("n")],
        });
        let meta = Meta { log, ..sample() };
        let mark = b"\0\x01w\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01\0\x01n";
        assert_eq!(meta.encode(), [&[2], &sample().encode()[1..], mark].concat());
        assert_eq!(Meta::decode(meta.encode()), Ok(meta));
    }

    #[test]
    fn damaged_or_newer_bytes_are_refused_not_misread() {
        let good = sample().encode();
        for cut in 0..good.len() {
            assert!(Meta::decode(good.slice(..cut)).is_err(), "cut at {cut}");
        }
        let mut longer = good.to_vec();
        longer.push(0);
        assert!(Meta::decode(Bytes::from(longer)).is_err());
        let mut newer = good.to_vec();
        newer[0] = 3;
        let error = Meta::decode(Bytes::from(newer)).expect_err("newer");
        assert_eq!(error, "meta row has format 3, this program knows 1 and 2");
    }

    /// Method: decodes damaged golden bytes, and noise from a generator with a fixed seed.
    #[test]
    fn no_bytes_make_the_decoder_panic() {
        let mut state = 0x9e37_79b9_u64;
        let mut noise = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as u8
        };
        for round in 0..20_000_usize {
            let mut bytes = sample().encode().to_vec();
            if round % 2 == 0 {
                bytes = (0..round % 90).map(|_| noise()).collect();
            }
            for _ in 0..3 {
                let at = usize::from(noise()) % bytes.len().max(1);
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = noise();
                }
            }
            if let Ok(meta) = Meta::decode(Bytes::from(bytes.clone())) {
                assert!(meta.coverage.len() <= bytes.len());
            }
        }
    }

    #[test]
    fn coverage_and_highest_never_go_back() {
        let meta = sample();
        let older = BTreeMap::from([
            (NodeId::new("n1"), (Incarnation(2), Lsn(9_000))),
            (NodeId::new("n3"), (Incarnation(1), Lsn(4))),
        ]);
        let next = meta.advanced(&older, Version::ZERO);
        assert_eq!(next.step, StepNumber(8));
        assert_eq!(next.highest, meta.highest);
        assert_eq!(next.coverage[&NodeId::new("n1")], (Incarnation(3), Lsn(500)));
        assert_eq!(next.coverage[&NodeId::new("n2")], (Incarnation(1), Lsn(0)));
        assert_eq!(next.coverage[&NodeId::new("n3")], (Incarnation(1), Lsn(4)));
    }
}
