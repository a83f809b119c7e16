//! Schemas, and the life of a segment as clients of Trough know it.
//!
//! A schema is a named script that makes the tables of new segments. The schema `default` is empty until
//! somebody stores another one. Trough's clients *provision* a segment before they write it. It cannot be
//! deleted through Trough's interface until they *release* it.

use std::sync::Arc;

use bytes::Bytes;
use tako_flatbuf::{ChangeOutcome, Condition, SegmentHead};
use tako_node_core::replication::{List, QuorumClient};
use tako_sqlite::{Script, ScriptError};
use tako_types::{Kind, NAMESPACE_SCHEMAS, StoredKey, limits::SEGMENT_ID_BYTES_MAX};

use crate::{
    SegmentError, SegmentId, Segments, TRIES, deadline, load, lost_to_others,
    parts::{self, write},
};

/// The schema that is there from the start.
const DEFAULT: &str = "default";
/// Longest schema.
const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Time that a schema may take to run.
const SCHEMA_MILLIS: u64 = 10_000;
/// Schemas that are listed at once.
const PAGE: usize = 1_000;

impl Segments {
    /// The script of a schema.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub async fn schema(
        &self,
        client: &QuorumClient,
        id: &str,
    ) -> Result<Option<String>, SegmentError> {
        let record = client.get_of_majority(&key_of(id)?, deadline(client)).await?;
        match record.filter(|record| record.kind() == Kind::Value) {
            Some(record) => Ok(Some(String::from_utf8_lossy(&record.value()).into_owned())),
            None => Ok((id == DEFAULT).then(String::new)),
        }
    }

    /// Stores a schema, once it ran on an empty database. Returns `true` if it is new.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub async fn put_schema(
        self: &'_ Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &str,
        sql: &str,
    ) -> Result<bool, SegmentError> {
        if SCHEMA_BYTES_MAX < sql.len() {
            let text = format!("a schema has at most {SCHEMA_BYTES_MAX} bytes");
            return Err(ScriptError::TooLarge(text).into());
        }
        let trial = Script { is_trial: true, ..schema_script(sql) };
        self.run(client, &SegmentId::new(b"schema")?, trial, true).await?;
        let is_new = self.schema(client, id).await?.is_none();
        let any = Condition::NoneOf(Vec::new());
        match write(client, &key_of(id)?, any, Some(Bytes::copy_from_slice(sql.as_bytes()))).await?
        {
            ChangeOutcome::Done { .. } => Ok(is_new),
            other => Err(SegmentError::Unknown(format!("{other:?}"))),
        }
    }

    /// The ids of all schemas.
    ///
    /// # Errors
    /// [`SegmentError`].
    pub async fn schemas(&self, client: &QuorumClient) -> Result<Vec<String>, SegmentError> {
        let mut lister =
            client.list(List { namespace: NAMESPACE_SCHEMAS, prefix: Bytes::new(), after: None });
        let mut ids = vec![DEFAULT.to_owned()];
        loop {
            let page = lister.next(client, PAGE, deadline(client)).await?;
            let is_last = page.len() < PAGE;
            ids.extend(page.iter().map(|(key, _)| String::from_utf8_lossy(key).into_owned()));
            if is_last {
                ids.sort();
                ids.dedup();
                return Ok(ids);
            }
        }
    }

    /// Makes a segment with this schema, if there is none.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] if there is no such schema.
    pub async fn create(
        self: &'_ Arc<Self>,
        client: &Arc<QuorumClient>,
        id: &SegmentId,
        schema: &str,
    ) -> Result<(), SegmentError> {
        let sql = self.schema(client, schema).await?;
        let sql =
            sql.ok_or_else(|| SegmentError::Invalid(format!("there is no schema {schema}")))?;
        if load(client, id).await?.0.is_none() {
            self.run(client, id, Script { is_first: true, ..schema_script(&sql) }, true).await?;
        }
        Ok(())
    }

    /// Marks a segment as written by a client of Trough's interface, or ends that. Returns its length.
    ///
    /// # Errors
    /// [`SegmentError::NotFound`] if there is no segment.
    pub async fn set_provisioned(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
        is_provisioned: bool,
    ) -> Result<u64, SegmentError> {
        if is_provisioned {
            self.check_warm(client, id)?;
        }
        for _ in 0..TRIES {
            let (version, head) = load(client, id).await?;
            let version = version.ok_or(SegmentError::NotFound)?;
            let bytes = head.bytes();
            if head.is_provisioned == is_provisioned {
                return Ok(bytes);
            }
            let head = SegmentHead { is_provisioned, ..head };
            let changed = parts::write_head(client, id, Some(version), &head).await?;
            if let ChangeOutcome::Done { .. } = changed {
                return Ok(bytes);
            }
        }
        Err(lost_to_others())
    }

    /// True if a client of Trough's interface writes the segment.
    ///
    /// # Errors
    /// [`SegmentError::NotFound`] if there is no segment.
    pub async fn is_provisioned(
        &self,
        client: &QuorumClient,
        id: &SegmentId,
    ) -> Result<bool, SegmentError> {
        let (version, head) = load(client, id).await?;
        version.map(|_| head.is_provisioned).ok_or(SegmentError::NotFound)
    }
}

fn schema_script(sql: &str) -> Script {
    Script { sql: sql.to_owned(), time_millis: SCHEMA_MILLIS, ..Script::default() }
}

fn key_of(id: &str) -> Result<StoredKey, SegmentError> {
    if SEGMENT_ID_BYTES_MAX < id.len() {
        let text = format!("the id of a schema has at most {SEGMENT_ID_BYTES_MAX} bytes");
        return Err(SegmentError::Invalid(text));
    }
    StoredKey::new(NAMESPACE_SCHEMAS, id.as_bytes())
        .map_err(|error| SegmentError::Invalid(error.to_string()))
}
