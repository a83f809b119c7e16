//! A client of the cluster inside the process of its user: a proxy without the network hop to it.
//!
//! ```text
//! user ─► Client ─► replicas of the key (RPC); items of a batch run in parallel
//!            └─► has the configuration (from coordinators or a file) and the nodes' state (by gossip)
//! ```
//! In reading order: [`Client`] (single keys) · `many.rs` (batches, listings) · `watch.rs` · `value.rs` (values to write, and
//! values that were read) · `error.rs`. docs/guides/rust.md is the manual. Everything that this crate exports is
//! public for users, and keeps working in later releases. Calls: tako-quorum.
//!
//! Invariants:
//! - Every call ends by its deadline. Until then it retries after errors that a retry may cure. Reads start
//!   again, and so do conditional writes that changed nothing. A plain write continues as the same write
//!   ([`QuorumClient::put_with_retries`]), so a retry cannot overwrite what another client wrote in between.
//! - A write that may have happened is reported as [`ClientError::Unknown`], and is not started again here.

mod error;
mod many;
mod value;
mod watch;

use std::{
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tako_disk::FsDisk;
pub use tako_flatbuf::{
    Certificates, Condition, Misfit, Network, TcpNetwork, TlsError, TlsNetwork,
};
use tako_flatbuf::{ChangeOutcome, Edit, Record, RecordHead};
use tako_quorum::{
    configuration::ConfigWatcher,
    proxy::{Proxy, ProxyOptions},
    replication::{Change, QuorumClient, Read, Write},
};
pub use tako_quorum::{
    configuration::{ConfigSource, SourceError},
    proxy::ProxyError,
    replication::RequestError,
};
pub use tako_telemetry::under;
pub use tako_types::{Clock, RecordStat, SystemClock, Version};
use tako_types::{Key, Kind, NAMESPACE_VALUES, NodeId, StoredKey};
use tokio::time::{Instant, sleep};

pub use self::{
    error::{ClientError, ConnectError},
    many::{Entry, Listing},
    value::{Put, Value},
    watch::{Changed, Watch},
};

/// Default time to find a configuration.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// Pause between two attempts to find a configuration.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Everything that a client is made of.
pub struct ClientOptions {
    /// Source of configurations.
    pub source: ConfigSource,
    /// Connections to coordinators and nodes.
    pub network: Arc<dyn Network>,
    /// The wall clock. Versions are made from it, so it should agree with the cluster's within seconds.
    pub clock: Arc<dyn Clock>,
    /// Random number for the client's name and the origin of its versions; it must differ between clients.
    pub seed: u64,
    /// Time limit for finding the first configuration.
    pub connect_deadline: Duration,
    /// Time limit of a call; `None`: `request_deadline` of the configuration.
    pub request_deadline: Option<Duration>,
}

impl ClientOptions {
    /// Options for TCP, this machine's clock, and a seed from the operating system.
    #[must_use]
    pub fn new(source: ConfigSource) -> Self {
        Self {
            source,
            network: Arc::new(TcpNetwork),
            clock: Arc::new(SystemClock),
            seed: RandomState::new().hash_one(std::process::id()),
            connect_deadline: CONNECT_DEADLINE,
            request_deadline: None,
        }
    }
}

/// A connected client. Share it behind an [`Arc`]; one per process is enough.
pub struct Client {
    proxy: Proxy,
    deadline: Option<Duration>,
}

impl Client {
    /// Connects to the cluster that these coordinators (`host:port`) serve.
    ///
    /// # Errors
    /// [`ConnectError`]: no coordinator returned a configuration within 10 seconds.
    pub async fn connect(
        coordinators: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ConnectError> {
        let coordinators = coordinators.into_iter().map(Into::into).collect();
        Self::with(ClientOptions::new(ConfigSource::Coordinators(coordinators))).await
    }

    /// Connects with these options.
    ///
    /// # Errors
    /// [`ConnectError`]: no configuration was found in time.
    pub async fn with(options: ClientOptions) -> Result<Self, ConnectError> {
        let ClientOptions { source, network, clock, seed, connect_deadline, request_deadline } =
            options;
        let watcher = ConfigWatcher::new(source.clone(), network.clone());
        let until = Instant::now() + connect_deadline;
        let first = loop {
            let error = match watcher.fetch(None).await {
                Ok(first) => break first,
                Err(error) => error,
            };
            if until <= Instant::now() + LOOK_PAUSE || matches!(source, ConfigSource::File(_)) {
                return Err(ConnectError::Configuration(error));
            }
            sleep(LOOK_PAUSE).await;
        };
        let id = NodeId::from(format!("client-{seed:016x}"));
        let disk = Arc::new(FsDisk);
        let options = ProxyOptions { id, var: None, source, clock, seed, network, disk };
        let proxy = Proxy::start_with(first, watcher, options).await?;
        Ok(Self { proxy, deadline: request_deadline })
    }

    /// Waits until answered writes have ended at every replica, then closes every connection.
    pub async fn close(&self) {
        self.proxy.stop().await;
    }

    /// The client that runs the requests; use it for calls that have no method here.
    #[must_use]
    pub fn serving(&self) -> &Arc<QuorumClient> {
        &self.proxy.serving
    }

    /// Reads the value of a key; `None` if R replicas report that there is none.
    ///
    /// # Errors
    /// [`ClientError`]: the value could not be read.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ClientError> {
        let read = Read { key: stored(key.as_ref())?, r: None };
        let found = self.serving().get_with_retries(&read, self.deadline()).await;
        found
            .map(|record| record.and_then(|record| self.live(&record)))
            .map_err(ClientError::of_nothing_done)
    }

    /// Writes a value; W replicas have it on disk when this returns. Returns the version that is in
    /// force then: the write's own, or a newer one that was written at the same time.
    ///
    /// # Errors
    /// [`ClientError`]; `Unknown` if the write may have happened.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        put: impl Into<Put>,
    ) -> Result<Version, ClientError> {
        let key = stored(key.as_ref())?;
        let put = put.into();
        self.check(&put)?;
        let write = Write {
            key,
            kind: Kind::Value,
            expires_at_micros: put.expires_at_micros(self.now_micros()),
            value: put.value,
            content_type: put.content_type,
            flags: put.flags,
            timestamp_micros: None,
            w: None,
        };
        self.write(write).await
    }

    /// Deletes a value; it need not exist.
    ///
    /// # Errors
    /// Those of [`Self::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Version, ClientError> {
        let write = Write {
            key: stored(key.as_ref())?,
            kind: Kind::Tombstone,
            value: Bytes::new(),
            content_type: None,
            flags: 0,
            expires_at_micros: 0,
            timestamp_micros: None,
            w: None,
        };
        self.write(write).await
    }

    /// Writes a value if `condition` holds. No other write can come between the check and the write.
    ///
    /// # Errors
    /// [`ClientError`]; `Condition` with the current version if the condition does not hold,
    /// `Unknown` if the write may have happened.
    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
        put: impl Into<Put>,
    ) -> Result<Version, ClientError> {
        let put = put.into();
        self.change(key.as_ref(), condition, Edit::Write, Kind::Value, put).await.map(|done| done.0)
    }

    /// Deletes a value if `condition` holds.
    ///
    /// # Errors
    /// Those of [`Self::put_if`].
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
    ) -> Result<Version, ClientError> {
        let (edit, kind, nothing) = (Edit::Write, Kind::Tombstone, Put::default());
        self.change(key.as_ref(), condition, edit, kind, nothing).await.map(|done| done.0)
    }

    /// Adds to a decimal number, modulo 2^64, and returns the new number. The key must have one;
    /// create it with [`Self::put_if`] and [`Condition::Absent`].
    ///
    /// # Errors
    /// Those of [`Self::put_if`]; `Misfit` if the value is not a number.
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: u64) -> Result<u64, ClientError> {
        self.count(key.as_ref(), Edit::Add(delta)).await
    }

    /// Subtracts from a decimal number, but not below 0, and returns the new number.
    ///
    /// # Errors
    /// Those of [`Self::add`].
    pub async fn subtract(&self, key: impl AsRef<[u8]>, delta: u64) -> Result<u64, ClientError> {
        self.count(key.as_ref(), Edit::Subtract(delta)).await
    }

    /// Appends bytes to the current value.
    ///
    /// # Errors
    /// Those of [`Self::put_if`].
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        bytes: impl Into<Put>,
    ) -> Result<Version, ClientError> {
        let (condition, put) = (Condition::Present, bytes.into());
        let done = self.change(key.as_ref(), condition, Edit::Append, Kind::Value, put).await?;
        Ok(done.0)
    }

    async fn count(&self, key: &[u8], edit: Edit) -> Result<u64, ClientError> {
        let (condition, nothing) = (Condition::Present, Put::default());
        let (_, record) = self.change(key, condition, edit, Kind::Value, nothing).await?;
        let digits = record.map(|record| record.value()).unwrap_or_default();
        let number = std::str::from_utf8(&digits).ok().and_then(|text| text.trim().parse().ok());
        number.ok_or_else(|| ClientError::Unknown { reason: "the answer has no number".to_owned() })
    }

    async fn write(&self, write: Write) -> Result<Version, ClientError> {
        let written = self.serving().put_with_retries(&write, self.deadline()).await;
        written.map(|written| written.version).map_err(ClientError::of_write)
    }

    async fn change(
        &self,
        key: &[u8],
        condition: Condition,
        edit: Edit,
        kind: Kind,
        put: Put,
    ) -> Result<(Version, Option<Record>), ClientError> {
        let key = stored(key)?;
        self.check(&put)?;
        let expires_at_micros = put.expires_at_micros(self.now_micros());
        let head = RecordHead { version: Version::ZERO, kind, expires_at_micros, flags: put.flags };
        let template = Record::encode(&key, head, put.content_type.as_deref(), &put.value);
        let change = Change::new(condition, template).edited(edit);
        let changed = self.serving().change_with_retries(&change, self.deadline()).await;
        match changed.map_err(ClientError::of_nothing_done)? {
            ChangeOutcome::Done { version, record } => Ok((version, record)),
            ChangeOutcome::Cannot(misfit) => Err(ClientError::Misfit(misfit)),
            ChangeOutcome::Fails { version } => Err(ClientError::Condition { version }),
            ChangeOutcome::Unknown { reason } => Err(ClientError::Unknown { reason }),
        }
    }

    fn check(&self, put: &Put) -> Result<(), ClientError> {
        let limit = self.proxy.config.current().config.cluster.value_bytes_max;
        put.check(limit)
    }

    fn deadline(&self) -> Duration {
        let usual = || self.proxy.config.current().config.cluster.request_deadline;
        self.deadline.unwrap_or_else(usual)
    }

    fn now_micros(&self) -> u64 {
        self.serving().clock().now_micros()
    }

    fn live(&self, record: &Record) -> Option<Value> {
        record.is_live_at(self.now_micros()).then(|| Value::of(record))
    }
}

fn stored(key: &[u8]) -> Result<StoredKey, ClientError> {
    let key = Key::new(NAMESPACE_VALUES, Bytes::copy_from_slice(key));
    key.map(|key| key.stored()).map_err(|error| ClientError::Invalid(error.to_string()))
}
