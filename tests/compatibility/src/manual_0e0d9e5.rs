//! The examples of SQL, TLS and tracing in the Rust client's manual of 0e0d9e5.

use std::{error::Error, path::Path, sync::Arc};

use tako_flatbuf::{Certificates, TcpNetwork, TlsNetwork};
use tako_node_core::{
    client::{Client, ClientOptions},
    configuration::ConfigSource,
};
use tako_segments::{Query, SegmentError, SqlClient};

async fn with_tls() -> Result<Client, Box<dyn Error>> {
    let mut options =
        ClientOptions::new(ConfigSource::Coordinators(vec!["c1.tako.internal:4710".to_owned()]));
    options.network =
        Arc::new(TlsNetwork::new(TcpNetwork, Certificates::open(Path::new("certs"))?));
    Ok(Client::with(options).await?)
}

async fn traced(client: &Client, traceparent: &str) -> Result<bool, Box<dyn Error>> {
    Ok(tako_node_core::client::under(traceparent, client.get("greeting")).await?.is_some())
}

async fn sql(client: Client) -> Result<(), SegmentError> {
    let sql = SqlClient::new(&client);
    let _table = sql.run("shop", Query::new("SELECT * FROM books WHERE id = ?").bind(1)).await?;
    let (_table, _report) = sql
        .run_matching("^shop", "SELECT id FROM books", Some("SELECT count(*) FROM results"))
        .await?;
    Ok(())
}
