//! Each way in which a request can fail has its own error.

use std::time::Duration;

use tako_test_cluster::ports::free_port;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::*;
use crate::security::TlsArgs;

const DEADLINE: Duration = Duration::from_secs(60);

fn client() -> Http {
    // Another test may have installed it.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Http::new(&AskArgs { tls: TlsArgs { tls: None }, token_file: None }).expect("a client")
}

/// The outcome of a request to a server that sends these bytes, and closes the connection.
async fn outcome(answer: &str) -> Result<String, HttpError> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let request = client().get(listener.local_addr().expect("its address"), "/path");
    let answer = answer.to_owned();
    tokio::spawn(async move {
        let mut lines = BufReader::new(listener.accept().await.expect("a client").0).lines();
        while lines.next_line().await.expect("a request").is_some_and(|line| !line.is_empty()) {}
        lines.into_inner().write_all(answer.as_bytes()).await.expect("sent");
    });
    request.timeout(DEADLINE).text().await
}

fn whole(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn a_success_gives_its_body() {
    assert_eq!(outcome(&whole("200 OK", "hello")).await.expect("a success"), "hello");
}

#[tokio::test]
async fn a_refusal_shows_its_detail_or_else_its_status() {
    let problem = whole("404 Not Found", r#"{"detail": "no such key"}"#);
    let error = outcome(&problem).await.expect_err("refused");
    assert_eq!(error.status(), Some(StatusCode::NOT_FOUND));
    assert_eq!(error.to_string(), "no such key");
    assert!(error.summary().contains("(404 Not Found)"), "{error:?}");

    let error = outcome(&whole("502 Bad Gateway", "<html>")).await.expect_err("refused");
    assert_eq!(error.to_string(), "502 Bad Gateway");

    let error = outcome(&whole("421 Misdirected Request", "")).await.expect_err("refused");
    assert!(error.is_from_other_cluster() && error.summary().contains("another cluster"));
}

#[tokio::test]
async fn an_error_tells_how_far_the_request_came() {
    let error = client().at(Method::GET, "no URL".to_owned()).send().await;
    assert!(matches!(error, Err(HttpError::Malformed(_))), "{error:?}");

    let request = client().get(format!("127.0.0.1:{}", free_port()), "/");
    let error = request.timeout(DEADLINE).send().await;
    assert!(matches!(error, Err(HttpError::Unreachable(_))), "{error:?}");

    let error = outcome("").await;
    assert!(matches!(error, Err(HttpError::Unanswered(_))), "{error:?}");

    let error = outcome("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf").await;
    assert!(matches!(error, Err(HttpError::Cut { status: StatusCode::OK, .. })), "{error:?}");
}

#[tokio::test]
async fn an_alert_of_tls_names_the_missing_option() {
    let error = outcome("\x15\x03\x03\x00\x02\x02\x32").await.expect_err("no HTTP");
    assert!(error.to_string().contains("TAKO_TLS"), "{error:?}");
}

#[test]
fn only_letters_and_digits_stay_unescaped() {
    assert_eq!(escaped(b"a/B-1_%\xff"), "a%2FB%2D1%5F%25%FF");
}
