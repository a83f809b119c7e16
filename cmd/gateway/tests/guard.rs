//! Tests of the guard against web pages of other sites, at all HTTP ports.

use std::net::SocketAddr;

use tako_gateway::{GatewayOptions, Hosts};

use crate::{
    common::{Answer, Client, Place},
    trough::{MANAGER, READER, WRITER},
};

/// Sends a request with no other headers than these and its length.
async fn ask(address: SocketAddr, request: &str, headers: &str, body: &str) -> Answer {
    let mut client = Client::to(address).await;
    let length = body.len();
    let all = format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}");
    client.send(all.as_bytes()).await;
    client.answer().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_port_serves_a_page_of_another_site() {
    let place = Place::one().await;
    let order = r#"{"segment": "s"}"#;
    for (address, request, body) in [
        (place.address, "PUT /values/k", "v"),
        (place.address, "POST /sql/s", "CREATE TABLE t (x)"),
        (place.address, "PUT /schemas/s", "CREATE TABLE t (x)"),
        (place.trough[MANAGER], "POST /", "s"),
        (place.trough[MANAGER], "POST /provision", order),
        (place.trough[MANAGER], "POST /promote", order),
        (place.trough[MANAGER], "POST /release", order),
        (place.trough[WRITER], "POST /?segment=s", "INSERT INTO t VALUES (1)"),
        (place.trough[READER], "POST /?segment=s", "SELECT 1"),
        (place.trough[MANAGER], "DELETE /segment/s", ""),
    ] {
        for origin in ["http://other.example", "http://localhost:1", "null"] {
            let headers = format!("Host: localhost\r\nOrigin: {origin}");
            ask(address, request, &headers, body).await.problem(403, "may not write");
        }
        for headers in
            ["Host: other.example", "Host: other.example\r\nOrigin: http://other.example"]
        {
            ask(address, request, headers, body).await.problem(403, "--allow-host other.example");
        }
        let own =
            ask(address, request, "Host: localhost:1\r\nOrigin: http://localhost:1", body).await;
        assert!(own.status < 300, "{request}: {own:?}");
    }
    for request in ["GET /values/k", "GET /", "GET /cluster", "GET /events", "GET /nothing"] {
        ask(place.address, request, "Host: other.example:80", "")
            .await
            .problem(403, "other.example");
    }
    ask(place.trough[MANAGER], "GET /schema", "Host: other.example", "").await.problem(403, "name");
}

#[tokio::test(flavor = "multi_thread")]
async fn troughs_clients_may_name_the_segment_in_any_host_but_a_browser_may_not() {
    let place = Place::one().await;
    let (reader, writer) = (place.trough[READER], place.trough[WRITER]);
    let host = "Host: shop.trough.example";
    assert_eq!(ask(writer, "POST /", host, "CREATE TABLE t (x)").await.status, 200);
    for host in [host, "Host: shop.localhost:6444"] {
        assert_eq!(ask(reader, "POST /", host, "SELECT * FROM t").await.text(), "[]");
    }
    let page = format!("{host}\r\nOrigin: http://shop.trough.example");
    for address in [reader, writer] {
        ask(address, "POST /", &page, "SELECT * FROM t").await.problem(403, "--allow-host");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn allowed_names_are_served() {
    for hosts in [Hosts::Any, Hosts::LocalAnd(vec!["tako.example".into()])] {
        let place = Place::with(GatewayOptions { hosts, ..GatewayOptions::default() }).await;
        let own = "Host: tako.example\r\nOrigin: https://tako.example";
        assert_eq!(ask(place.address, "PUT /values/k", own, "v").await.status, 200);
        assert_eq!(ask(place.trough[MANAGER], "POST /", own, "s").await.status, 200);
        let other = "Host: tako.example\r\nOrigin: https://other.example";
        ask(place.address, "PUT /values/k", other, "v").await.problem(403, "may not write");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_browser_runs_no_script_of_a_stored_value() {
    let place = Place::one().await;
    for path in ["/values/page", "/store/page"] {
        let page = b"<script>fetch('/values/')</script>";
        assert_eq!(place.ask("PUT", path, "Content-Type: text/html\r\n", page).await.status, 200);
        for headers in ["", "Range: bytes=0-9\r\n"] {
            let answer = place.ask("GET", path, headers, b"").await;
            assert_eq!(answer.header("content-type"), Some("text/html"));
            assert_eq!(answer.header("content-security-policy"), Some("sandbox"));
            assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
        }
    }
    let console = place.get("/").await;
    let policy = console.header("content-security-policy").expect("a policy");
    assert!(policy.contains("script-src 'self'") && !policy.contains("sandbox"), "{policy}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_pages_of_the_named_origins_may_read_and_write() {
    let config =
        format!("{}cors_origins: ['HTTPS://App.example:443/']\n", crate::common::one_node());
    let named = Place::started(&config, tako_gateway::GatewayOptions::default()).await;
    let usual = Place::one().await;
    for (place, origin, is_allowed) in [
        (&named, "https://app.example", true),
        (&named, "http://app.example", false),
        (&named, "https://app.example.other.example", false),
        (&named, "null", false),
        (&usual, "https://app.example", false),
    ] {
        let from = format!("Origin: {origin}\r\n");
        let asks = format!(
            "{from}Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: if-match\r\n"
        );
        let preflight = place.ask("OPTIONS", "/values/a", &asks, b"").await;
        assert_eq!(
            preflight.header("access-control-allow-headers"),
            is_allowed.then_some("if-match")
        );
        let (put, get) = (
            place.ask("PUT", "/values/a", &from, b"v").await,
            place.ask("GET", "/values/b", &from, b"").await,
        );
        assert_eq!(put.status, if is_allowed { 200 } else { 403 });
        assert_eq!(get.header("vary").is_some(), std::ptr::eq(place, &named));
        for answer in [preflight, put, get] {
            assert_eq!(answer.header("access-control-allow-origin"), is_allowed.then_some(origin));
            assert_eq!(answer.header("access-control-allow-credentials"), None);
        }
    }
}
