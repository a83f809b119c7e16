//! Tests of tokens: their file, their rights and their rates.

use std::{fs, time::Duration};

use super::{rate::Rate, *};

fn hex(secret: &str) -> String {
    digest_of(secret.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn access(text: &str) -> (tempfile::TempDir, Arc<Access>) {
    let folder = tempfile::TempDir::new().expect("a folder");
    let path = folder.path().join("tokens.yaml");
    fs::write(&path, text).expect("written");
    (folder, Access::open(&path).expect("tokens"))
}

#[test]
fn a_signed_token_at_another_path_is_told_of_the_final_slash() {
    assert!(Refusal::Database.to_string().contains("final slash"));
}

#[test]
fn a_token_may_what_its_scopes_and_prefixes_say_and_nothing_else() {
    let (_folder, access) = access(&format!(
        "shop: {{sha256: {}, scopes: [read, write], prefixes: [cart/, user/]}}\n\
         eye: {{sha256: {}, scopes: [monitor]}}\nroot: {{sha256: {}, scopes: [admin]}}\n",
        hex("s"),
        hex("e"),
        hex("r")
    ));
    let grant = |secret: &str| access.enter(None, secret.as_bytes()).expect("known");
    let (shop, eye, root) = (grant("s"), grant("e"), grant("r"));
    assert_eq!(shop.may_touch(Scope::Write, b"cart/1"), Ok(()));
    let other_keys = Err(Refusal::Key("`cart/` or `user/`".to_owned()));
    assert_eq!(shop.may_touch(Scope::Read, b"cart"), other_keys);
    let refusal = shop.may_use(Scope::Read, b"cart").expect_err("another database").to_string();
    assert!(
        refusal.contains("begin with `cart/` or") && refusal.contains("final slash"),
        "{refusal}"
    );
    assert_eq!(shop.may_list(b"user/7"), Ok(()));
    assert_eq!(shop.may_list(b""), other_keys);
    assert_eq!(shop.may(Scope::Monitor), Err(Refusal::Scope(Scope::Monitor)));
    assert_eq!(shop.may(Scope::Admin), Err(Refusal::Scope(Scope::Admin)));
    assert_eq!(eye.may(Scope::Monitor), Ok(()));
    assert_eq!(eye.may_touch(Scope::Read, b"cart/1"), Err(Refusal::Scope(Scope::Read)));
    for scope in [Scope::Read, Scope::Write, Scope::Monitor, Scope::Admin] {
        assert_eq!(root.may_touch(scope, b"anything"), Ok(()));
    }
    assert!(access.enter(None, b"").is_none() && access.enter(None, b"x").is_none());
    assert!(access.enter(Some("shop"), b"s").is_some());
    assert!(access.enter(Some("root"), b"s").is_none(), "a name of somebody else");
}

#[test]
fn a_token_taken_out_of_the_file_ends_for_those_who_are_in() {
    let line = |name: &str| format!("{name}: {{sha256: {}, scopes: [read]}}\n", hex(name));
    let (folder, access) = access(&(line("a") + &line("b")));
    let mut a = access.enter(None, b"a").expect("known");
    assert_eq!(a.request(1), Ok(()));
    let path = folder.path().join("tokens.yaml");
    fs::write(&path, line("a") + "b: {}").expect("written");
    assert!(access.reload().is_err());
    assert_eq!(a.request(1), Ok(()), "a mistake in another entry does not end the token");
    fs::write(&path, line("b")).expect("written");
    access.reload().expect("tokens");
    assert_eq!(a.request(1), Err(Refusal::Unknown));
    assert!(access.enter(None, b"a").is_none());
}

#[test]
fn a_file_with_errors_leaves_only_the_tokens_in_force_that_stand_unchanged_in_it() {
    let entry = |name: &str, prefixes: &str| {
        let hash = hex(name);
        format!("{name}:\n  sha256: {hash}\n# a note\n\n  scopes: [read]\n  prefixes: {prefixes}\n")
    };
    let (a, b) = (entry("a", "[x]"), entry("b", "[x, y]"));
    let commented: String = a.lines().map(|line| format!("# {line}\n")).collect();
    for (text, kept) in [
        (Some(String::new()), ""),
        (Some("{}".to_owned()), ""),
        (Some(commented.clone()), ""),
        (Some("no tokens".to_owned()), ""),
        (None, ""),
        (Some(format!("{a}{b}c: {{")), "ab"),
        (Some(format!("{a}{b}{b}")), "ab"),
        (Some(format!("{a}{b}{}d: 1", entry("c", "[x]"))), "ab"),
        (Some(format!("{commented}{b}c: {{")), "b"),
        (Some(format!("{b}c: 1")), "b"),
        (Some(a.clone() + &entry("b", "")), "a"),
        (Some(a.clone() + &entry("b", "[x")), "a"),
        (Some(a.clone() + &entry("b", "[x]") + "c: {"), "a"),
        (Some(format!("{a}{b}{}", entry("b", "[x]"))), "a"),
        (Some(a.clone() + &b.replace("  prefixes", "prefixes")), "a"),
        (Some(a.clone() + &b.replace("[read]", "[]")), "a"),
    ] {
        let (_folder, access) = access(&format!("{a}{b}"));
        let mut open = ["a", "b"].map(|name| access.enter(None, name.as_bytes()).expect("known"));
        match &text {
            Some(text) => fs::write(access.file(), text).expect("written"),
            None => fs::remove_file(access.file()).expect("removed"),
        }
        assert!(access.reload().is_err(), "{text:?}");
        let is_known = |name: &&str| access.enter(None, name.as_bytes()).is_some();
        assert_eq!(
            ["a", "b", "c"].into_iter().filter(is_known).collect::<String>(),
            kept,
            "{text:?}"
        );
        let served = open.each_mut().map(|grant| grant.request(1).is_ok());
        assert_eq!(served, ["a", "b"].map(|name| kept.contains(name)), "{text:?}");

        fs::write(access.file(), format!("{a}{b}")).expect("written");
        access.reload().expect("tokens");
        assert_eq!(access.count(), 2);
    }
}

#[test]
fn a_limit_without_a_value_is_an_error() {
    let entry =
        |hash: &str, rest: &str| format!("a:\n  sha256: {hash}\n  scopes: [read]\n  {rest}\n");
    let values = ["", "~", "null", "''", "[]", "['']", "[x, '']", "[~]", "\n    -", "\n    # - x"];
    for (field, value) in ["prefixes", "rate"].into_iter().flat_map(|it| values.map(|v| (it, v))) {
        let text = entry(&hex("a"), &format!("{field}: {value}"));
        let error = Access::check(&text).expect_err(&text);
        assert!(error.starts_with(&format!("a: {field}:")), "{text}: {error}");
    }
    let error = Access::check(&entry(&hex(""), "")).expect_err("an empty token");
    assert!(error.contains("the token is empty"), "{error}");
}

#[test]
fn a_rate_is_kept_over_time_allows_a_second_at_once_and_outlives_a_reload() {
    let rate = Rate::new(10);
    let taken = |rate: &Rate, at: u64| (0..100).filter(|_| rate.take(at).is_ok()).count();
    let second = 1_000_000;
    assert_eq!(taken(&rate, second), 10);
    assert_eq!(rate.take(second), Err(Duration::from_millis(100)));
    assert_eq!(taken(&rate, second + 250_000), 2);
    assert_eq!(taken(&rate, 100 * second), 10);
    // The clock was set back: the client waits for no more than the burst.
    assert_eq!(taken(&rate, 2 * second), 0);
    assert_eq!(taken(&rate, 3 * second), 10);
    assert_eq!(taken(&Rate::new(10).continued(&rate), 3 * second), 0);
}

#[test]
fn a_secret_in_the_wrong_file_is_not_repeated_in_the_error() {
    let key = "-----BEGIN PRIVATE KEY-----\nSECRET\n-----END PRIVATE KEY-----\n";
    let texts = [
        key.to_owned(),
        "SECRET\n".to_owned(),
        "a: SECRET\n".to_owned(),
        "a: {prefix: a/, keys: SECRET}".to_owned(),
        "a: 'x\", expected SECRET'".to_owned(),
    ];
    for text in texts {
        for check in [Access::check, Access::check_issuers] {
            let error = check(&text).expect_err(&text);
            assert!(error.contains("expected") && !error.contains("SECRET"), "{error}");
        }
    }
}

#[test]
fn what_is_wrong_with_a_file_is_told_with_the_name_of_the_token() {
    let good = hex("x");
    let check = |text: String, wanted: &[&str]| {
        let error = Tokens::parse(&text).map(drop).expect_err(&text);
        assert!(wanted.iter().all(|word| error.contains(word)), "{text}: {error}");
    };
    check(
        "a: {sha256: abc, scopes: [read]}".into(),
        &["a:", "64 hexadecimal digits", "tako token"],
    );
    check(format!("a: {{sha256: {good}, scopes: []}}"), &["a:", "scopes"]);
    check(format!("a: {{sha256: {good}, scopes: [all]}}"), &["unknown variant", "admin"]);
    check(format!("a: {{sha256: {good}, scopes: [read], prefix: x}}"), &["prefix"]);
    check(format!("a: {{sha256: {good}, scopes: [admin], prefixes: [x]}}"), &["a:", "admin"]);
    check(format!("a: {{sha256: {good}, scopes: [read], prefixes: []}}"), &["a:", "prefixes"]);
    check(format!("a: {{sha256: {good}, scopes: [read], rate: 0}}"), &["a:", "rate"]);
    for wrong in ["-1", "1.5", "many", "4294967296", "[5]"] {
        let text = format!("a: {{sha256: {good}, scopes: [read], rate: {wrong}}}");
        check(text, &["a: rate:", wrong.trim_matches(['[', ']']), "whole number"]);
    }
    for rate in ["5", "'5'", "\" 5 \""] {
        let text = format!("a: {{sha256: {good}, scopes: [read], rate: {rate}}}");
        let tokens = Tokens::parse(&text).expect(&text);
        let token = tokens.by_digest(&digest_of(b"x")).expect("it is there");
        let taken = (0..9).filter(|_| token.count(1_000_000).is_ok()).count();
        assert_eq!(taken, 5, "{rate}");
    }
    check(format!("a b: {{sha256: {good}, scopes: [read]}}"), &["a b:", "name"]);
    check(String::from("{}"), &["no token"]);
    check(String::from("- a"), &["sequence", "NAME: {sha256"]);
    let once = format!("a: {{sha256: {good}, scopes: [read]}}\n");
    check(format!("{once}{once}"), &["duplicate", "\"a\""]);
    let twins =
        format!("a: {{sha256: {good}, scopes: [read]}}\nb: {{sha256: {good}, scopes: [read]}}");
    check(twins, &["same token"]);
}

#[test]
fn a_short_rsa_key_is_refused_with_its_cause() {
    let key = "-----BEGIN PUBLIC KEY-----\\n\
        MIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQCqOPtDQxcTt9xz4w3JmJK92q9C\\n\
        wdcQ+ci033zfO+DSh6NvoM/HwoDsed8aWt69kYHZFZyV3vu2Qr32I/d/bD2S3Tvu\\n\
        d5iR9glUYMZZQJOiDiwb8kwHKKmujB2el5rHTO4QT/OLHB9wJzyYb0zX6FRPhFo0\\n\
        wjLSJJLgX7N+zSG2dQIDAQAB\\n\
        -----END PUBLIC KEY-----";
    let error = Access::check_issuers(&format!("app: {{prefix: a, keys: [\"{key}\"]}}"))
        .expect_err("too short");
    assert!(error.contains("2048"), "{error}");
}
