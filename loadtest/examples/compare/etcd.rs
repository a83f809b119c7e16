//! A client of etcd's own protocol, gRPC, with the few fields of its messages that the loads need.

use anyhow::{Context as _, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;

/// Length of gRPC's head of a message: a flag and the length.
const HEAD_BYTES: usize = 5;
/// So large that flow control delays no answer.
const WINDOW_BYTES: u32 = 16 << 20;
/// `Compare.target` for the revision of a key's last change.
const MOD: i32 = 2;

/// A request and its expected answer.
#[derive(Debug)]
pub(crate) enum Call {
    /// A key, and its value if it has one.
    Get(String, Option<String>),
    Put(String, String),
    Delete(String),
    /// The keys after a key.
    Scan(String, Vec<String>),
}

/// `RangeRequest`; with only a key, also `DeleteRangeRequest`.
#[derive(Message)]
struct Range {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    end: String,
    #[prost(uint64, tag = "3")]
    limit: u64,
    #[prost(bool, tag = "8")]
    keys_only: bool,
}

#[derive(Message)]
struct Found {
    #[prost(message, repeated, tag = "2")]
    rows: Vec<Row>,
}

#[derive(Message)]
struct Row {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "5")]
    value: String,
}

#[derive(Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// `PutResponse`, `DeleteRangeResponse` or `TxnResponse`.
#[derive(Message)]
struct Done {
    #[prost(message, required, tag = "1")]
    header: Header,
    /// The number of deleted keys, or 1 if the comparison held.
    #[prost(uint64, tag = "2")]
    count: u64,
}

#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "3")]
    revision: u64,
}

#[derive(Message)]
struct Txn {
    #[prost(message, required, tag = "1")]
    compare: Compare,
    #[prost(message, required, tag = "2")]
    success: Operation,
}

#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(uint64, tag = "6")]
    revision: u64,
}

#[derive(Message)]
struct Operation {
    #[prost(message, required, tag = "2")]
    put: Put,
}

/// One connection. Its clones share it, as the threads of a program share etcd's own client.
#[derive(Clone)]
pub(crate) struct Etcd(SendRequest<Bytes>);

impl Etcd {
    pub(crate) async fn connect(address: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).await.with_context(|| address.to_owned())?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(stream).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Makes a call and checks its answer.
    pub(crate) async fn check(&self, call: &Call) -> anyhow::Result<()> {
        let only = |key: &String| Range { key: key.clone(), ..Range::default() };
        let is_right = match call {
            Call::Get(key, value) => {
                let found: Found = self.call("Range", &only(key)).await?;
                found.rows.first().map(|row| &row.value) == value.as_ref()
            }
            Call::Put(key, value) => 0 < self.put(key, value, None).await?,
            Call::Delete(key) => self.call::<Done>("DeleteRange", &only(key)).await?.count == 1,
            Call::Scan(after, keys) => {
                // etcd visits all keys of a range to count them, so the range ends with the page.
                let end = format!("{}\0", keys.last().unwrap_or(after));
                let limit = keys.len() as u64;
                let range = Range { key: format!("{after}\0"), end, limit, keys_only: true };
                let found: Found = self.call("Range", &range).await?;
                found.rows.iter().map(|row| &row.key).eq(keys)
            }
        };
        ensure!(is_right, "unexpected answer to {:.200}", format!("{call:?}"));
        Ok(())
    }

    /// Writes a value, if the key was last changed at `revision`. Returns the new revision.
    pub(crate) async fn put(
        &self,
        key: &str,
        value: &str,
        revision: Option<u64>,
    ) -> anyhow::Result<u64> {
        let put = Put { key: key.to_owned(), value: value.to_owned() };
        let Some(revision) = revision else {
            return Ok(self.call::<Done>("Put", &put).await?.header.revision);
        };
        let compare = Compare { target: MOD, key: key.to_owned(), revision };
        let done: Done = self.call("Txn", &Txn { compare, success: Operation { put } }).await?;
        ensure!(done.count == 1, "the comparison of {key} failed");
        Ok(done.header.revision)
    }

    async fn call<T: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> anyhow::Result<T> {
        let mut body = BytesMut::with_capacity(HEAD_BYTES + message.encoded_len());
        body.put_u8(0);
        body.put_u32(u32::try_from(message.encoded_len())?);
        message.encode(&mut body)?;
        let request = hyper::Request::post(format!("http://etcd/etcdserverpb.KV/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (answer, mut sending) = self.0.clone().ready().await?.send_request(request, false)?;
        sending.send_data(body.freeze(), true)?;
        let (head, mut stream) = answer.await?.into_parts();
        let mut body = Vec::new();
        while let Some(bytes) = stream.data().await.transpose()? {
            stream.flow_control().release_capacity(bytes.len())?;
            body.extend_from_slice(&bytes);
        }
        let end = stream.trailers().await?.unwrap_or(head.headers);
        ensure!(end.get("grpc-status").is_some_and(|status| status == "0"), "refused: {end:?}");
        Ok(T::decode(body.get(HEAD_BYTES..).context("no message")?)?)
    }
}
