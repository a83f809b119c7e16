//! The published document: the configuration, its epoch, the table of partitions, and the state of
//! a migration.
//!
//! Shape: JSON `{"epoch": {"number", "sha256"}, "configuration": {…}, "table": {deployment:
//! [[bucket name, …] per partition]}, "migration": {…} during a migration}`.
//!
//! A process that knows the cluster adds `"cluster": id`, and `"restored_from": [id, …]` after a
//! restore. Both are outside the hash. So releases without them read the same configuration, and one
//! that was published before the cluster was known needs no new number.
//!
//! Released programs refuse a key of `configuration` that they do not know. So later keys are in `"added": {…}`, which
//! they ignore. That is outside the hash too, but a change of it gets a new number. It also has the configured
//! sizes that count as placeholders in `configuration` (`sizes.rs`).
//! The same holds for `"stands_in_for"`, `"ordered"` (`failover.rs`) and `"woken_by"`, which only coordinators use.
//!
//! Invariant: `sha256` is the hash of the exact bytes of `configuration` in its canonical form,
//! followed by those of `table` and `migration`. Each row of the table names `buckets_per_key`
//! different buckets. A document never changes once it is made, and each look-up is a few array
//! reads.
//!
//! The table is computed in `tako-ring`. Nodes, the coordinator and the store keep the documents.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::{
    Config, ConfigError, Deployment, Migration, NodeConfig, Phase, Placement, Quorum, ReplicaSet,
    Succession, VACANT,
};
use crate::{
    ClusterId, Epoch, ErrorKind, Lineage, NodeId, PartitionId, limits::PUBLISHED_BYTES_MAX,
};

/// For each partition, its buckets as indices into [`Deployment::buckets`], in ring order.
pub type Table = Vec<Vec<u16>>;

/// The reason why bytes are not a valid published document.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PublishedError {
    /// Longer than [`PUBLISHED_BYTES_MAX`].
    #[error("the document has {bytes} bytes, the limit is {PUBLISHED_BYTES_MAX}")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// The bytes are not JSON, or not of the right shape.
    #[error("the document is damaged: {0}")]
    Json(#[from] serde_json::Error),
    /// The content does not match the hash in the epoch.
    #[error(
        "the published configuration is damaged: its hash is {found}, not {expected}; restore an intact copy"
    )]
    Hash {
        /// The hash in the epoch, in hex.
        expected: String,
        /// The hash of the content, in hex.
        found: String,
    },
    /// The table does not fit the configuration.
    #[error("the table of {deployment} is wrong: {what}")]
    Table {
        /// The deployment that the table belongs to.
        deployment: String,
        /// The problem.
        what: String,
    },
    /// The migration does not fit the configuration.
    #[error("the migration is wrong: {0}")]
    Migration(String),
    /// The id of a cluster is not 32 hexadecimal digits.
    #[error("the document is damaged: it names no valid cluster")]
    Cluster,
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl PublishedError {
    /// [`ErrorKind::Invalid`] for a refused configuration, [`ErrorKind::Corrupt`] for the rest.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Config(_) => ErrorKind::Invalid,
            _ => ErrorKind::Corrupt,
        }
    }
}

/// A configuration in force, with indexes for the look-ups of nodes and proxies.
#[derive(Debug, Clone)]
pub struct Published {
    /// Identifies the configuration.
    pub epoch: Epoch,
    /// The configuration.
    pub config: Arc<Config>,
    /// The migration in progress, if there is one.
    pub migration: Option<Migration>,
    /// The cluster that it belongs to; `None` if its source does not know or tell that.
    pub cluster: Option<Lineage>,
    /// The state for the next master.
    pub succession: Succession,
    /// The token of the machine that woke the sleeping cluster, as long as that machine has its place.
    pub woken_by: Option<String>,
    canonical: Arc<str>,
    /// The keys that are published beside `canonical`.
    added: Option<Arc<str>>,
    /// The tables in their published form.
    table_text: Arc<str>,
    tables: BTreeMap<String, Table>,
    placements: Vec<Placement>,
    node_index: BTreeMap<NodeId, Located>,
}

/// A node's position in the document, and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Located {
    deployment: String,
    bucket: usize,
    /// Its index in the bucket.
    index: usize,
    /// `None` for a vacant place.
    rpc_address: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EpochForm {
    number: u64,
    sha256: String,
}

#[derive(Serialize)]
struct Form<'a> {
    epoch: EpochForm,
    configuration: &'a RawValue,
    #[serde(skip_serializing_if = "Option::is_none")]
    added: Option<&'a RawValue>,
    table: &'a RawValue,
    #[serde(skip_serializing_if = "Option::is_none")]
    migration: Option<&'a Migration>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    restored_from: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stands_in_for: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    woken_by: Option<&'a str>,
}

#[derive(Deserialize)]
struct FormIn<'a> {
    epoch: EpochForm,
    #[serde(borrow)]
    configuration: &'a RawValue,
    #[serde(borrow, default)]
    added: Option<&'a RawValue>,
    #[serde(borrow)]
    table: &'a RawValue,
    #[serde(default)]
    migration: Option<Migration>,
    #[serde(default)]
    cluster: Option<String>,
    #[serde(default)]
    restored_from: Vec<String>,
    #[serde(default)]
    stands_in_for: Option<String>,
    #[serde(default)]
    ordered: Option<String>,
    #[serde(default)]
    woken_by: Option<String>,
}

impl FormIn<'_> {
    fn lineage(&self) -> Result<Option<Lineage>, PublishedError> {
        let read = |text: &String| ClusterId::from_hex(text).ok_or(PublishedError::Cluster);
        let Some(id) = self.cluster.as_ref().map(read).transpose()? else { return Ok(None) };
        let restored_from = self.restored_from.iter().map(read).collect::<Result<_, _>>()?;
        Ok(Some(Lineage { id, restored_from }))
    }
}

/// The hash in the epoch. It includes the table, because the table also depends on the previous
/// configuration.
fn sha256(canonical: &str, table_text: &str, migration: Option<&Migration>) -> [u8; 32] {
    let migration = migration.map(|migration| {
        serde_json::to_vec(migration).expect("numbers and texts always have a JSON form")
    });
    Sha256::new()
        .chain_update(canonical)
        .chain_update(table_text)
        .chain_update(migration.unwrap_or_default())
        .finalize()
        .into()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Published {
    /// Combines epoch, configuration and tables. `tako_ring::publish` makes the tables.
    ///
    /// # Errors
    /// - [`PublishedError::Table`] unless `tables` has exactly one table each for the active
    ///   deployment, the target, and the other deployment of the migration. Each must have one row
    ///   per partition, with `buckets_per_key` different buckets.
    /// - [`PublishedError::Migration`] if the migration does not fit the configuration.
    pub fn new(
        number: u64,
        config: Arc<Config>,
        tables: BTreeMap<String, Table>,
        migration: Option<Migration>,
    ) -> Result<Self, PublishedError> {
        let canonical = config.released_json();
        let mut named: BTreeMap<&str, Vec<Vec<&str>>> = BTreeMap::new();
        for (name, rows) in &tables {
            let wrong = |what: &str| PublishedError::Table {
                deployment: name.clone(),
                what: what.to_owned(),
            };
            let deployment =
                config.deployments.get(name).ok_or_else(|| wrong("there is no such layout"))?;
            let bucket = |index: &u16| {
                let bucket = deployment.buckets.get(usize::from(*index));
                bucket.map(|b| b.name.as_str()).ok_or_else(|| wrong("it names no node group"))
            };
            let rows = rows.iter().map(|row| row.iter().map(bucket).collect());
            named.insert(name, rows.collect::<Result<_, _>>()?);
        }
        let table_text = serde_json::to_string(&named)?;
        let texts = (canonical.into(), table_text.into());
        Self::assemble(number, texts, config, tables, migration)
    }

    fn assemble(
        number: u64,
        (canonical, table_text): (Arc<str>, Arc<str>),
        config: Arc<Config>,
        tables: BTreeMap<String, Table>,
        migration: Option<Migration>,
    ) -> Result<Self, PublishedError> {
        if let Some(migration) = &migration {
            check_migration(&config, migration).map_err(PublishedError::Migration)?;
        }
        let other = migration.as_ref().map(|migration| &migration.other);
        let known: Vec<&String> =
            std::iter::once(&config.active).chain(&config.target).chain(other).collect();
        for name in &known {
            let wrong = |what: String| PublishedError::Table { deployment: (*name).clone(), what };
            let table = tables.get(*name).ok_or_else(|| wrong("it is missing".into()))?;
            check_table(&config.deployments[*name], config.partitions, table).map_err(wrong)?;
        }
        if let Some(deployment) = tables.keys().find(|name| !known.contains(name)).cloned() {
            let what = "it is neither active, nor the target, nor being retired".into();
            return Err(PublishedError::Table { deployment, what });
        }
        let set = |name: &String, partition: usize| {
            ReplicaSet::of(&config.deployments[name], &tables[name][partition])
        };
        let placements = (0..config.partitions as usize)
            .map(|p| {
                let moving =
                    migration.as_ref().map(|migration| (migration, set(&migration.other, p)));
                Placement::new(set(&config.active, p), moving, p)
            })
            .collect();
        let mut node_index = BTreeMap::new();
        // The active deployment comes last, so that its entry replaces that of the other one for
        // nodes in both.
        for name in other.into_iter().chain([&config.active]) {
            for (bucket_index, bucket) in config.deployments[name].buckets.iter().enumerate() {
                for (index, node) in bucket.nodes.iter().enumerate() {
                    let token = config.deployments[name].automatic.joined.get(&node.id);
                    let is_taken = token.is_none_or(|token| token != VACANT);
                    let rpc_address = is_taken.then(|| node.rpc_address().to_string());
                    let (deployment, bucket) = (name.clone(), bucket_index);
                    let located = Located { deployment, bucket, index, rpc_address };
                    node_index.insert(node.id.clone(), located);
                }
            }
        }
        let epoch = Epoch { number, sha256: sha256(&canonical, &table_text, migration.as_ref()) };
        Ok(Self {
            epoch,
            added: config.added_json().map(Into::into),
            config,
            migration,
            cluster: None,
            succession: Succession::default(),
            woken_by: None,
            canonical,
            table_text,
            tables,
            placements,
            node_index,
        })
    }

    /// The same configuration, as one of `cluster`.
    #[must_use]
    pub fn of_cluster(self, cluster: Option<Lineage>) -> Self {
        Self { cluster, ..self }
    }

    /// The id of the cluster that it belongs to, if that is known.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.as_ref().map(|cluster| cluster.id)
    }

    /// The bytes that are sent and stored. Equal documents always give equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let configuration: &RawValue = serde_json::from_str(&self.canonical)
            .expect("the canonical form is JSON: it was written or parsed as such");
        let table: &RawValue = serde_json::from_str(&self.table_text)
            .expect("the tables are JSON: they were written or parsed as such");
        let epoch = EpochForm { number: self.epoch.number, sha256: hex(&self.epoch.sha256) };
        let migration = self.migration.as_ref();
        let cluster = self.cluster_id().map(ClusterId::hex);
        let sources = self.cluster.iter().flat_map(|cluster| &cluster.restored_from);
        let restored_from = sources.map(|id| id.hex()).collect();
        let added = self.added.as_deref().and_then(|text| serde_json::from_str(text).ok());
        serde_json::to_vec(&Form {
            epoch,
            configuration,
            added,
            table,
            migration,
            cluster,
            restored_from,
            stands_in_for: self.succession.stands_in_for.as_deref(),
            ordered: self.succession.ordered.as_deref(),
            woken_by: self.woken_by.as_deref(),
        })
        .expect("maps with text keys and texts always have a JSON form")
    }

    /// A short text that stands for the bytes of a whole document.
    #[must_use]
    pub fn digest_of(encoded: &[u8]) -> String {
        format!("{:032x}", xxhash_rust::xxh3::xxh3_128(encoded))
    }

    /// Reads the bytes that [`Self::encode`] wrote.
    ///
    /// # Errors
    /// [`PublishedError`] if the bytes are too long or damaged, if the hash or the table is wrong,
    /// or if the configuration is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, PublishedError> {
        if PUBLISHED_BYTES_MAX < bytes.len() {
            return Err(PublishedError::TooLong { bytes: bytes.len() });
        }
        let form: FormIn<'_> = serde_json::from_slice(bytes)?;
        let canonical = form.configuration.get();
        let table_text = form.table.get();
        let found = hex(&sha256(canonical, table_text, form.migration.as_ref()));
        if found != form.epoch.sha256 {
            return Err(PublishedError::Hash { expected: form.epoch.sha256, found });
        }
        let mut config = Config::parse(canonical)?;
        if let Some(added) = form.added {
            config.read_added(added.get())?;
        }
        let named: BTreeMap<String, Vec<Vec<String>>> = serde_json::from_str(table_text)?;
        let mut tables = BTreeMap::new();
        for (name, rows) in named {
            let wrong = |what: String| PublishedError::Table { deployment: name.clone(), what };
            let deployment = config
                .deployments
                .get(&name)
                .ok_or_else(|| wrong("there is no such layout".into()))?;
            let index_of: HashMap<&str, u16> = deployment
                .buckets
                .iter()
                .zip(0u16..)
                .map(|(bucket, index)| (bucket.name.as_str(), index))
                .collect();
            let index = |bucket: &String| {
                index_of
                    .get(bucket.as_str())
                    .copied()
                    .ok_or_else(|| wrong(format!("there is no node group `{bucket}`")))
            };
            let table = rows
                .iter()
                .map(|row| row.iter().map(index).collect())
                .collect::<Result<Table, _>>()?;
            tables.insert(name, table);
        }
        let texts = (canonical.into(), table_text.into());
        let cluster = form.lineage()?;
        let document =
            Self::assemble(form.epoch.number, texts, Arc::new(config), tables, form.migration)?;
        let succession =
            Succession { stands_in_for: form.stands_in_for, ordered: form.ordered.map(Into::into) };
        Ok(Self { cluster, succession, woken_by: form.woken_by, ..document })
    }

    /// The exponent k of the cluster's 2^k partitions.
    #[must_use]
    pub fn partitions_log2(&self) -> u32 {
        self.config.partitions_log2()
    }

    /// All partitions.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        // There are at most 4,096 partitions.
        (0..self.config.partitions as u16).map(PartitionId)
    }

    /// The nodes responsible for a partition, by task.
    ///
    /// # Panics
    /// If the partition does not exist; see [`Self::has`].
    #[must_use]
    pub fn placement(&self, partition: PartitionId) -> &Placement {
        &self.placements[usize::from(partition.0)]
    }

    /// True if the partition exists.
    #[must_use]
    pub fn has(&self, partition: PartitionId) -> bool {
        usize::from(partition.0) < self.placements.len()
    }

    /// The nodes that reads of a partition ask. Empty if the partition does not exist.
    #[must_use]
    pub fn replicas(&self, partition: PartitionId) -> &[NodeId] {
        let placement = self.placements.get(usize::from(partition.0));
        placement.map_or(&[], |placement| &placement.read.nodes)
    }

    /// The buckets of a partition in the active deployment, in ring order.
    pub fn buckets(&self, partition: PartitionId) -> impl Iterator<Item = &super::Bucket> {
        let active = self.config.active_deployment();
        let row = self.table().get(usize::from(partition.0)).map_or(&[][..], Vec::as_slice);
        row.iter().map(|index| &active.buckets[usize::from(*index)])
    }

    /// Finds a node of the active deployment, or of the migration's other one.
    #[must_use]
    pub fn node(&self, id: &NodeId) -> Option<&NodeConfig> {
        let Located { deployment, bucket, index, .. } = self.node_index.get(id)?;
        Some(&self.config.deployments[deployment].buckets[*bucket].nodes[*index])
    }

    /// Address of a node's RPC server, as [`NodeConfig::rpc_address`] prints it. A vacant place has none.
    #[must_use]
    pub fn rpc_address(&self, id: &NodeId) -> Option<&str> {
        self.node_index.get(id)?.rpc_address.as_deref()
    }

    /// Name of the bucket that contains a node.
    #[must_use]
    pub fn bucket_of(&self, id: &NodeId) -> Option<&str> {
        let Located { deployment, bucket, .. } = self.node_index.get(id)?;
        Some(&self.config.deployments[deployment].buckets[*bucket].name)
    }

    /// All nodes of the active deployment and of the migration's other one, without duplicates, by
    /// id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeConfig> {
        self.node_index.keys().filter_map(|id| self.node(id))
    }

    /// The ids of [`Self::nodes`].
    pub fn node_ids(&self) -> impl Iterator<Item = &NodeId> {
        self.node_index.keys()
    }

    /// The partitions that `node` may hold data of, in ascending order.
    #[must_use]
    pub fn partitions_of(&self, node: &NodeId) -> Vec<PartitionId> {
        self.partitions().filter(|p| self.placement(*p).holders.contains(node)).collect()
    }

    /// The default quorum for reads of a partition. For writes, each set has its own quorum
    /// ([`Placement::write_sets`]).
    #[must_use]
    pub fn quorum(&self, partition: PartitionId) -> Quorum {
        self.placement(partition).read.quorum
    }

    /// The table of the active deployment.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.tables[&self.config.active]
    }

    /// The nodes of a partition in a deployment. `None` if the deployment has no table.
    #[must_use]
    pub fn set_in(&self, deployment: &str, partition: PartitionId) -> Option<ReplicaSet> {
        let row = self.tables.get(deployment)?.get(usize::from(partition.0))?;
        Some(ReplicaSet::of(self.config.deployments.get(deployment)?, row))
    }

    /// The table of a deployment. The active one, the target, and a migration's other one have one.
    #[must_use]
    pub fn table_of(&self, deployment: &str) -> Option<&Table> {
        self.tables.get(deployment)
    }
}

/// Corrects the hash in a document for the fuzzer. `None` if the bytes do not have the right shape.
pub(crate) fn rehashed(bytes: &[u8]) -> Option<Vec<u8>> {
    let FormIn {
        mut epoch,
        configuration,
        added,
        table,
        migration,
        cluster,
        restored_from,
        stands_in_for,
        ordered,
        woken_by,
    } = serde_json::from_slice(bytes).ok()?;
    epoch.sha256 = hex(&sha256(configuration.get(), table.get(), migration.as_ref()));
    let migration = migration.as_ref();
    serde_json::to_vec(&Form {
        epoch,
        configuration,
        added,
        table,
        migration,
        cluster,
        restored_from,
        stands_in_for: stands_in_for.as_deref(),
        ordered: ordered.as_deref(),
        woken_by: woken_by.as_deref(),
    })
    .ok()
}

/// Checks that the migration fits the configuration.
fn check_migration(config: &Config, migration: &Migration) -> Result<(), String> {
    let Migration { phase, other, barrier } = migration;
    if !config.deployments.contains_key(other) {
        return Err(format!("there is no layout `{other}`"));
    }
    if *other == config.active {
        return Err(format!("`{other}` is the active layout"));
    }
    let target = (*phase != Phase::Leave).then_some(other);
    if config.target.as_ref() != target {
        return Err(format!("{} with `{other}` does not fit the target", phase.as_str()));
    }
    let all = config.partitions as usize;
    let fits = match phase {
        Phase::ReadNew => barrier.len() == all,
        Phase::WriteBoth => barrier.is_empty() || barrier.len() == all,
        Phase::Join | Phase::Leave => barrier.is_empty(),
    };
    if !fits {
        let steps = barrier.len();
        return Err(format!(
            "{} with {steps} snapshot numbers in `barrier` for {all} partitions",
            phase.as_str()
        ));
    }
    Ok(())
}

fn check_table(deployment: &Deployment, partitions: u32, table: &Table) -> Result<(), String> {
    if table.len() != partitions as usize {
        return Err(format!("{} rows for {partitions} partitions", table.len()));
    }
    for (partition, row) in table.iter().enumerate() {
        let distinct = row.iter().enumerate().all(|(at, index)| {
            usize::from(*index) < deployment.buckets.len() && !row[..at].contains(index)
        });
        if row.len() != deployment.buckets_per_key || !distinct {
            return Err(format!(
                "partition {partition} does not fall on {} different node groups",
                deployment.buckets_per_key
            ));
        }
    }
    Ok(())
}
