//! Tests of the routes for browsing: folders, the search for databases, a value's flags and expiry, and `/token`.

use serde_json::{Value, json};
use tako_gateway::{Access, GatewayOptions};
use tempfile::TempDir;

use crate::{
    access::{bearer, line},
    common::Place,
};

/// The keys in one list of all pages.
async fn walk(place: &Place, path: &str, list: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = place.get(&format!("{path}&cursor={cursor}")).await.json();
        let key = |it: &Value| it["key"].as_str().or(it["key_base64"].as_str()).map(String::from);
        keys.extend(page[list].as_array().expect("a list").iter().filter_map(key));
        let Some(next) = page["cursor"].as_str() else { return keys };
        cursor = next.to_owned();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_folder_and_value_comes_once_with_any_size_of_pages() {
    let place = Place::one().await;
    let odd = ["/x", "a", "a/", "a//x", "a/%FF%FF", "a0", "b::c", "gone/1", "%FF/x"];
    for key in odd.map(String::from).into_iter().chain((0..30).map(|n| format!("a/b/{n}"))) {
        assert_eq!(place.put(&format!("/values/{key}"), b"v").await.status, 200);
    }
    place.ask("DELETE", "/values/gone/1", "", b"").await;
    for limit in [1, 2, 3, 1000] {
        let top = format!("/values/?delimiter=/&limit={limit}");
        assert_eq!(walk(&place, &top, "folders").await, ["/", "a/", "/y8="]);
        assert_eq!(walk(&place, &top, "values").await, ["a", "a0", "b::c"]);
        let below = format!("{top}&prefix=a/");
        assert_eq!(walk(&place, &below, "folders").await, ["a//", "a/b/"]);
        assert_eq!(walk(&place, &below, "values").await, ["a/", "YS///w=="]);
    }
    assert_eq!(walk(&place, "/values/?delimiter=::", "folders").await, ["b::"]);
    place.get("/values/?delimiter=").await.problem(400, "empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_parts_of_ids_and_gives_the_size_of_the_file() {
    let place = Place::one().await;
    for id in ["a-Shop", "blog", "shop-1", "shop-2"] {
        let script = b"CREATE TABLE t AS SELECT zeroblob(90000)";
        assert_eq!(place.ask("POST", &format!("/sql/{id}"), "", script).await.status, 200);
    }
    place.ask("DELETE", "/segments/shop-2", "", b"").await;
    for (query, expected) in [
        ("sHOp&limit=1", &["a-Shop", "shop-1"][..]),
        ("&limit=2", &["a-Shop", "blog", "shop-1"]),
        ("o&prefix=b", &["blog"]),
        ("shop&deleted", &["shop-2"]),
        (".", &[]),
    ] {
        assert_eq!(walk(&place, &format!("/segments/?search={query}"), "segments").await, expected);
    }
    let found = place.get("/segments/?search=blog").await.json();
    let file = place.get("/segments/blog").await;
    assert_eq!(found["segments"][0]["database_bytes"], file.body.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_gives_flags_and_expiry_as_a_write_takes_them() {
    let place = Place::one().await;
    let headers = "X-Tako-Flags: 7\r\nX-Tako-TTL: until=9000000000000000\r\n";
    place.ask("PUT", "/values/a", headers, b"v").await;
    let read = place.get("/values/a").await;
    assert_eq!(read.header("x-tako-flags"), Some("7"));
    assert_eq!(read.header("x-tako-ttl"), Some("until=9000000000000000"));
    let item = place.ask("POST", "/batch", "", br#"{"op":"get","key":"a"}"#).await;
    let item: Value = serde_json::from_slice(&item.body).expect("one line");
    assert_eq!(item["flags"], 7);
    assert_eq!(item["expires_at"], 9_000_000_000_000_000_u64);
    place.put("/values/a", b"v").await;
    let read = place.get("/values/a").await;
    assert_eq!((read.header("x-tako-flags"), read.header("x-tako-ttl")), (None, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_learns_its_own_rights() {
    let folder = TempDir::new().expect("a folder");
    let path = folder.path().join("tokens");
    std::fs::write(&path, line("shop", "scopes: [read], prefixes: [cart/]")).expect("written");
    let access = Some(Access::open(&path).expect("tokens"));
    let place = Place::with(GatewayOptions { access, ..Default::default() }).await;
    assert_eq!(
        place.ask("GET", "/token", &bearer("shop"), b"").await.json(),
        json!({"name": "shop", "scopes": ["read"], "prefixes": ["cart/"]})
    );
}
