//! The objects of backups and restores, as text. Layout: docs/formats/snapshot.md.
//!
//! Invariant: a document of an unknown shape or format number is refused. A written document decodes to the
//! same value. This module sends nothing to the store.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use tako_types::{ClusterId, PartitionId, StepNumber, limits::PARTITIONS_MAX};

use super::{BackupName, Count, Logged};
use crate::{
    Checkpoint,
    store::{cluster_of, cluster_text},
};

pub(super) const FORMAT: u32 = 1;
/// A document ends with this mark if its backup has the object `log`. The mark is white space, because release 0.2.0
/// refuses unknown keys.
pub(super) const LOG_MARK: &[u8] = b"\t";

/// A named backup: for each partition, the checkpoint that shows it at that time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// Its name.
    pub name: BackupName,
    /// Id of the cluster whose data it holds.
    pub cluster: ClusterId,
    /// Time of creation, in microseconds since the Unix epoch.
    pub created_micros: u64,
    /// The cluster had `2^partitions_log2` partitions.
    pub partitions_log2: u32,
    /// Partitions that had a step; the others were empty.
    pub partitions: BTreeMap<PartitionId, HeldStep>,
    /// Partitions whose requested step was not taken before the backup. The backup holds their last step, and
    /// what the log had on top of it.
    pub not_stepped: Vec<PartitionId>,
    /// The writes that it has from the log. Its document only tells if there are any.
    pub logged: Logged,
    /// The configuration document at that time, if the store had one.
    pub configuration: Option<Bytes>,
}

/// One partition of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldStep {
    /// The checkpoint that shows the partition.
    pub checkpoint: Checkpoint,
    /// The step that the checkpoint shows.
    pub step: StepNumber,
}

/// Counts of a verification, with which later ones are compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VerifiedCounts {
    /// [`Backup::created_micros`] of the backup, because a later backup may have the same name.
    pub(super) created_micros: u64,
    pub(super) partitions: BTreeMap<PartitionId, Count>,
}

/// The source of a root's restored data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// Ids of the clusters from which the data came, newest first: the source, then the source's own source,
    /// and so on.
    pub clusters: Vec<ClusterId>,
    /// The root from which the data were restored.
    pub root: String,
    /// Name of the backup; `None` if the newest steps were restored.
    pub backup: Option<String>,
    /// Time of the restore, in microseconds since the Unix epoch.
    pub created_micros: u64,
}

/// The marker of a restore that is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Underway {
    format: u32,
    /// The id of the new cluster. Each attempt has a different one.
    cluster: Hex,
}

impl Underway {
    pub(super) fn new(cluster: ClusterId) -> Self {
        Self { format: FORMAT, cluster: Hex(cluster.0) }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster.0)
    }

    pub(super) fn encode(&self) -> Bytes {
        text(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let read: Self = read(bytes)?;
        check_format(read.format)?;
        Ok(read)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupForm {
    format: u32,
    name: String,
    cluster: String,
    created_micros: u64,
    partitions_log2: u32,
    partitions: Vec<HeldForm>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    not_stepped: Vec<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    configuration: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeldForm {
    partition: u16,
    checkpoint: Hex,
    manifest: u64,
    step: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CountsForm {
    format: u32,
    created_micros: u64,
    partitions: Vec<CountForm>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CountForm {
    partition: u16,
    records: u64,
    bytes: u64,
    digest: Hex,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OriginForm {
    format: u32,
    clusters: Vec<String>,
    root: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    backup: Option<String>,
    created_micros: u64,
}

/// 32 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hex(pub(super) u128);

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let id = cluster_of(text.as_bytes());
        id.map(|id| Self(id.0)).ok_or_else(|| D::Error::custom("expected 32 hexadecimal digits"))
    }
}

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Backup {
    pub(crate) fn encode(&self) -> Bytes {
        let partitions = self.partitions.iter().map(|(partition, held)| HeldForm {
            partition: partition.0,
            checkpoint: Hex(held.checkpoint.id),
            manifest: held.checkpoint.manifest,
            step: held.step.0,
        });
        let json = text(&BackupForm {
            format: FORMAT,
            name: self.name.to_string(),
            cluster: cluster_text(self.cluster),
            created_micros: self.created_micros,
            partitions_log2: self.partitions_log2,
            partitions: partitions.collect(),
            not_stepped: self.not_stepped.iter().map(|partition| partition.0).collect(),
            configuration: self
                .configuration
                .as_ref()
                .map(|bytes| String::from_utf8_lossy(bytes).into_owned()),
        });
        if self.logged == Logged::default() { json } else { [&json[..], LOG_MARK].concat().into() }
    }

    /// Decodes the bytes of [`Self::encode`]. The error text says what is wrong with them.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let form: BackupForm = read(bytes)?;
        check_format(form.format)?;
        if PARTITIONS_MAX.ilog2() < form.partitions_log2 {
            return Err(format!("2^{} partitions are too many", form.partitions_log2));
        }
        let known = |partition: u16| {
            let there_is = u32::from(partition) < 1 << form.partitions_log2;
            if there_is {
                Ok(PartitionId(partition))
            } else {
                Err(format!("partition {partition} does not exist"))
            }
        };
        let mut partitions = BTreeMap::new();
        for held in &form.partitions {
            let checkpoint = Checkpoint { id: held.checkpoint.0, manifest: held.manifest };
            let row = HeldStep { checkpoint, step: StepNumber(held.step) };
            if partitions.insert(known(held.partition)?, row).is_some() {
                return Err(format!("partition {} is listed twice", held.partition));
            }
        }
        let cluster = cluster_of(form.cluster.as_bytes()).ok_or("the cluster id is not valid")?;
        Ok(Self {
            name: BackupName::new(form.name).map_err(|error| error.to_string())?,
            cluster,
            created_micros: form.created_micros,
            partitions_log2: form.partitions_log2,
            partitions,
            not_stepped: form.not_stepped.into_iter().map(known).collect::<Result<_, _>>()?,
            logged: Logged::default(),
            configuration: form.configuration.map(Bytes::from),
        })
    }
}

impl VerifiedCounts {
    pub(super) fn encode(&self) -> Bytes {
        let partitions = self.partitions.iter().map(|(partition, count)| CountForm {
            partition: partition.0,
            records: count.records,
            bytes: count.bytes,
            digest: Hex(count.digest),
        });
        text(&CountsForm {
            format: FORMAT,
            created_micros: self.created_micros,
            partitions: partitions.collect(),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let form: CountsForm = read(bytes)?;
        check_format(form.format)?;
        let row = |row: CountForm| {
            let count = Count { records: row.records, bytes: row.bytes, digest: row.digest.0 };
            (PartitionId(row.partition), count)
        };
        let partitions = form.partitions.into_iter().map(row).collect();
        Ok(Self { created_micros: form.created_micros, partitions })
    }
}

impl Origin {
    pub(crate) fn encode(&self) -> Bytes {
        text(&OriginForm {
            format: FORMAT,
            clusters: self.clusters.iter().map(|id| cluster_text(*id)).collect(),
            root: self.root.clone(),
            backup: self.backup.clone(),
            created_micros: self.created_micros,
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let form: OriginForm = read(bytes)?;
        check_format(form.format)?;
        let ids = form.clusters.iter().map(|id| cluster_of(id.as_bytes()));
        Ok(Self {
            clusters: ids.collect::<Option<_>>().ok_or("a cluster id is not valid")?,
            root: form.root,
            backup: form.backup,
            created_micros: form.created_micros,
        })
    }
}

pub(super) fn text(form: &impl Serialize) -> Bytes {
    let text = serde_json::to_vec(form);
    Bytes::from(text.expect("numbers, texts and lists always have a JSON form"))
}

pub(super) fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

pub(super) fn check_format(format: u32) -> Result<(), String> {
    if format == FORMAT {
        return Ok(());
    }
    Err(format!("it has format {format}, this program knows {FORMAT}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Backup {
        let checkpoint = Checkpoint { id: 0xabc, manifest: 7 };
        Backup {
            name: BackupName::new("daily-1").expect("a name"),
            cluster: ClusterId(5),
            created_micros: 1_000,
            partitions_log2: 1,
            partitions: BTreeMap::from([(
                PartitionId(1),
                HeldStep { checkpoint, step: StepNumber(3) },
            )]),
            not_stepped: vec![PartitionId(0)],
            logged: Logged::default(),
            configuration: Some(Bytes::from_static(b"{\"epoch\":1}")),
        }
    }

    /// A change of these golden bytes is a change of the format.
    #[test]
    fn a_backups_document_has_this_text() {
        let golden = concat!(
            r#"{"format":1,"name":"daily-1","cluster":"00000000000000000000000000000005","#,
            r#""created_micros":1000,"partitions_log2":1,"partitions":[{"partition":1,"#,
            r#""checkpoint":"00000000000000000000000000000abc","manifest":7,"step":3}],"#,
            r#""not_stepped":[0],"configuration":"{\"epoch\":1}"}"#,
        );
        assert_eq!(sample().encode(), golden);
        assert_eq!(Backup::decode(golden.as_bytes()), Ok(sample()));
        let mut with_log = sample();
        with_log.logged.partitions.insert(PartitionId(1));
        assert_eq!(with_log.encode(), format!("{golden}\t"));
    }

    #[test]
    fn counts_and_origins_read_back() {
        let count = Count { records: 2, bytes: 30, digest: u128::MAX };
        let partitions = BTreeMap::from([(PartitionId(4), count)]);
        let counts = VerifiedCounts { created_micros: 9, partitions };
        assert_eq!(VerifiedCounts::decode(&counts.encode()), Ok(counts));
        let origin = Origin {
            clusters: vec![ClusterId(1), ClusterId(2)],
            root: "c1".to_owned(),
            backup: None,
            created_micros: 3,
        };
        assert_eq!(Origin::decode(&origin.encode()), Ok(origin));
        let underway = Underway::new(ClusterId(8));
        assert_eq!(Underway::decode(&underway.encode()), Ok(underway));
    }

    #[test]
    fn what_is_of_another_format_or_shape_is_refused() {
        let good = String::from_utf8(sample().encode().to_vec()).expect("text");
        for (from, to) in [
            ("\"format\":1", "\"format\":2"),
            ("\"partitions_log2\":1", "\"partitions_log2\":13"),
            ("\"partition\":1", "\"partition\":2"),
            ("daily-1", "Daily"),
            ("\"step\":3", "\"steps\":3"),
            ("0abc", "0ABC"),
            ("\"not_stepped\":[0]", "\"not_stepped\":[2]"),
        ] {
            let bad = good.replacen(from, to, 1);
            assert_ne!(bad, good, "{from}");
            assert!(Backup::decode(bad.as_bytes()).is_err(), "{bad}");
        }
        for cut in 0..good.len() {
            assert!(Backup::decode(&good.as_bytes()[..cut]).is_err(), "cut at {cut}");
        }
    }
}
