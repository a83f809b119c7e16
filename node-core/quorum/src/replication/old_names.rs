//! Methods that were renamed. Programs of release 0.1.0 reach them through `Client::serving`.

use std::time::Duration;

use tako_flatbuf::{ChangeOutcome, Record};

use super::{Change, QuorumClient, Read, RequestError, Write, Written};

#[doc(hidden)]
impl QuorumClient {
    pub async fn put_patiently(
        &self,
        write: &Write,
        deadline: Duration,
    ) -> Result<Written, RequestError> {
        self.put_with_retries(write, deadline).await
    }

    pub async fn get_patiently(
        &self,
        read: &Read,
        deadline: Duration,
    ) -> Result<Option<Record>, RequestError> {
        self.get_with_retries(read, deadline).await
    }

    pub async fn change_patiently(
        &self,
        change: &Change,
        deadline: Duration,
    ) -> Result<ChangeOutcome, RequestError> {
        self.change_with_retries(change, deadline).await
    }
}
