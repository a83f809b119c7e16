//! Opens a store from its settings: memory, a local folder, or S3.
//!
//! Invariant: the configuration has priority over `AWS_*` environment variables, and these over defaults.
//! Folders are created, and files in them are written with fsync. Opening sends nothing to the store.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use object_store::{
    BackoffConfig, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut},
    client::ClientConfigKey,
    local::LocalFileSystem,
    memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tako_types::ClusterId;

use super::{
    Store, StoreError,
    address::{Address, file_url},
    documents::{CLUSTER, cluster_of},
};

/// Time limit of one request including its body. SlateDB sends up to 64 MiB in parts.
const REQUEST_TIMEOUT: &str = "60 seconds";
const CONNECT_TIMEOUT: &str = "5 seconds";
/// Few retries, because SlateDB and [`Store`] also retry.
const CLIENT_RETRIES_MAX: usize = 3;
const CLIENT_RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Location of the object store, and how to connect to it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreSettings {
    /// `file:///folder` (or a plain path), `memory://name`, or `s3://bucket/prefix`.
    pub url: String,
    /// S3: base URL of a server that is not AWS, such as `http://127.0.0.1:9000`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// S3: region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// S3: key id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
    /// S3: secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<String>,
    /// S3: `true` puts the bucket in the path, `false` in the host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_style: Option<bool>,
    /// S3: allow an endpoint without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_http: Option<bool>,
}

/// Hides the secret, because settings are logged.
impl fmt::Debug for StoreSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreSettings")
            .field("url", &self.url)
            .field("endpoint", &self.endpoint)
            .field("region", &self.region)
            .field("access_key_id", &self.access_key_id)
            .field("secret_access_key", &self.secret_access_key.as_ref().map(|_| "***"))
            .field("path_style", &self.path_style)
            .field("allow_http", &self.allow_http)
            .finish()
    }
}

impl StoreSettings {
    /// Settings with only a URL.
    #[must_use]
    pub fn url(url: &str) -> Self {
        Self { url: url.to_owned(), ..Self::default() }
    }

    /// Settings of a store in a folder, whose name may contain any characters.
    #[must_use]
    pub fn folder(folder: &std::path::Path) -> Self {
        Self::url(&file_url(folder))
    }
}

impl From<&tako_types::config::StoreSettings> for StoreSettings {
    /// Settings that the configuration omits, or sets to `false`, come from the environment.
    fn from(config: &tako_types::config::StoreSettings) -> Self {
        Self {
            url: config.url.clone(),
            endpoint: config.endpoint.clone(),
            region: config.region.clone(),
            access_key_id: config.access_key_id.clone(),
            secret_access_key: config.secret_access_key.as_ref().map(|s| s.expose().to_owned()),
            path_style: config.path_style.then_some(true),
            allow_http: config.allow_http.then_some(true),
        }
    }
}

impl Store {
    /// Opens the store that `settings` describe. Creates its folder if there is none.
    ///
    /// Shape: `memory://name/prefix` is one store per name within the process.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if the settings are not valid; [`StoreError::Io`] if the folder cannot be
    /// created.
    pub fn open(settings: &StoreSettings) -> Result<Self, StoreError> {
        match Address::parse(&settings.url)? {
            Address::Folder(folder) => open_folder(&folder),
            Address::Memory { name, prefix } => {
                let store = Self::new(shared_memory(&name), Path::from(prefix), false);
                Ok(store.placed(&format!("memory://{name}")))
            }
            Address::S3 { bucket, prefix } => open_s3(settings, &bucket, &prefix),
        }
    }

    /// Opens a store only to read it. Does not create a missing folder.
    ///
    /// # Errors
    /// As [`Self::open`], and [`StoreError::Settings`] if the folder does not exist.
    pub fn open_existing(settings: &StoreSettings) -> Result<Self, StoreError> {
        match Address::parse(&settings.url)? {
            Address::Folder(folder) if !folder.is_dir() => {
                Err(wrong(format!("there is no store: {} is not a folder", folder.display())))
            }
            _ => Self::open(settings),
        }
    }
}

impl StoreSettings {
    /// Settings of the store that a process keeps in its own folder, next to the data of `cluster`.
    ///
    /// If the path contains `#`, `?` or `%`, an earlier release may have created the store in another folder.
    /// If that folder holds data of this cluster, it stays in use.
    #[must_use]
    pub fn own_folder(folder: &std::path::Path, cluster: Option<ClusterId>) -> Self {
        let elsewhere = url::Url::parse(&format!("file://{}", folder.display()))
            .ok()
            .and_then(|url| url.to_file_path().ok())
            .filter(|other| other != folder && !folder.join(CLUSTER).exists())
            .filter(|other| {
                let text = std::fs::read(other.join(CLUSTER)).unwrap_or_default();
                cluster.is_some() && cluster_of(&text) == cluster
            });
        if let Some(other) = &elsewhere {
            tracing::warn!(
                "this node keeps using its store in {}, where an earlier release created it; to move it, \
                 stop all nodes and rename that folder to {}",
                other.display(),
                folder.display()
            );
        }
        Self::folder(elsewhere.as_deref().unwrap_or(folder))
    }

    /// The URL of the store that `text` names. The path of a folder becomes absolute.
    ///
    /// # Errors
    /// [`StoreError::Settings`] if `text` is not the address of a store.
    pub fn url_of(text: &str) -> Result<String, StoreError> {
        match Address::parse(text)? {
            Address::Folder(folder) => {
                let absolute = std::path::absolute(&folder)
                    .map_err(|error| wrong(format!("folder {}: {error}", folder.display())))?;
                Ok(file_url(&absolute.components().collect::<std::path::PathBuf>()))
            }
            Address::Memory { .. } | Address::S3 { .. } => {
                Ok(text.trim().trim_end_matches('/').to_owned())
            }
        }
    }

    /// The same settings with another URL, for another root that is reached in the same way.
    #[must_use]
    pub fn with_url(&self, url: &str) -> Self {
        Self { url: url.to_owned(), ..self.clone() }
    }
}

impl Store {
    /// Opens the store at `url`, with the other settings from `settings`, which opened this store. A root in
    /// the same bucket shares this store's client.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_beside(&self, settings: &StoreSettings, url: &str) -> Result<Self, StoreError> {
        match (Address::parse(&settings.url)?, Address::parse(url)?) {
            (Address::S3 { bucket, .. }, Address::S3 { bucket: other, prefix })
                if bucket == other =>
            {
                Ok(self.with_root(Path::from(prefix)))
            }
            _ => Self::open(&settings.with_url(url)),
        }
    }
}

fn wrong(what: String) -> StoreError {
    StoreError::Settings { what }
}

fn open_folder(folder: &std::path::Path) -> Result<Store, StoreError> {
    let io = |source| StoreError::Io { doing: "open", path: folder.display().to_string(), source };
    std::fs::create_dir_all(folder).map_err(|error| {
        io(object_store::Error::Generic { store: "folder", source: Box::new(error) })
    })?;
    let store = LocalFileSystem::new_with_prefix(folder).map_err(io)?.with_fsync(true);
    let store = Store::new(Arc::new(store), Path::default(), true).placed(&file_url(folder));
    Ok(Store { folder: std::path::absolute(folder).ok().map(Arc::from), ..store })
}

fn shared_memory(name: &str) -> Arc<InMemory> {
    static STORES: OnceLock<Mutex<HashMap<String, Arc<InMemory>>>> = OnceLock::new();
    let mut stores = STORES.get_or_init(Mutex::default).lock();
    stores.entry(name.to_owned()).or_default().clone()
}

fn open_s3(settings: &StoreSettings, bucket: &str, prefix: &str) -> Result<Store, StoreError> {
    // This fails only if another provider is already installed, which works as well.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let environment: Vec<_> = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let asks_role = asks_role(settings, &environment);
    let builder = s3_builder(settings, bucket, environment)?;
    let store = builder.build().map_err(|error| wrong(format!("`{}`: {error}", settings.url)))?;
    let store = Store::new(Arc::new(store), Path::from(prefix), false);
    Ok(Store { asks_role, ..store.placed(&format!("s3://{bucket}")) })
}

/// True if the client must ask this machine's role for credentials, because it has no others.
fn asks_role(settings: &StoreSettings, environment: &[(String, String)]) -> bool {
    const GIVEN: [&str; 5] = [
        "AWS_ACCESS_KEY_ID",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_SKIP_SIGNATURE",
    ];
    let is_given = |(name, value): &(String, String)| {
        !value.trim().is_empty() && GIVEN.iter().any(|given| name.eq_ignore_ascii_case(given))
    };
    settings.access_key_id.is_none() && !environment.iter().any(is_given)
}

/// Configures the client. The configuration has priority, then the environment, then defaults.
fn s3_builder(
    settings: &StoreSettings,
    bucket: &str,
    environment: Vec<(String, String)>,
) -> Result<AmazonS3Builder, StoreError> {
    let mut builder = AmazonS3Builder::new();
    for Variable { name, key, value } in left_to_environment(settings, environment) {
        checked(&name, &key, &value)?;
        builder = builder.with_config(key, value);
    }
    builder = builder
        .with_bucket_name(bucket)
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::ConnectTimeout), CONNECT_TIMEOUT)
        .with_retry(RetryConfig {
            backoff: BackoffConfig::default(),
            max_retries: CLIENT_RETRIES_MAX,
            retry_timeout: CLIENT_RETRY_TIMEOUT,
        });
    let own = [
        ("store.endpoint", AmazonS3ConfigKey::Endpoint, &settings.endpoint),
        ("store.region", AmazonS3ConfigKey::Region, &settings.region),
        ("store.access_key_id", AmazonS3ConfigKey::AccessKeyId, &settings.access_key_id),
        (
            "store.secret_access_key",
            AmazonS3ConfigKey::SecretAccessKey,
            &settings.secret_access_key,
        ),
    ];
    for (name, key, value) in own {
        if let Some(value) = value {
            let value = value.trim();
            checked(name, &key, value)?;
            builder = builder.with_config(key, value);
        }
    }
    if let Some(path_style) = settings.path_style {
        builder = builder.with_virtual_hosted_style_request(!path_style);
    }
    if let Some(allow_http) = settings.allow_http {
        builder = builder.with_config(
            AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp),
            allow_http.to_string(),
        );
    }
    Ok(builder)
}

/// An environment variable that the client reads.
struct Variable {
    name: String,
    key: AmazonS3ConfigKey,
    value: String,
}

/// Checks a value that the client puts into headers and addresses. The client would panic on a wrong one.
fn checked(name: &str, key: &AmazonS3ConfigKey, value: &str) -> Result<(), StoreError> {
    use AmazonS3ConfigKey as Key;
    if !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        // The value is not shown, because it may be a secret.
        return Err(wrong(format!(
            "{name} contains a character that is not allowed, such as a line break"
        )));
    }
    let shown = if value.contains('@') { "its value".to_owned() } else { format!("`{value}`") };
    match key {
        Key::Endpoint
        | Key::S3Endpoint
        | Key::StsEndpoint
        | Key::MetadataEndpoint
        | Key::ContainerCredentialsFullUri => {
            let is_http = url::Url::parse(value)
                .is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
            if !is_http || value.contains(' ') {
                let what = format!(
                    "{name}: {shown} is not a valid URL; write http://HOST:PORT or https://HOST"
                );
                return Err(wrong(what));
            }
        }
        Key::Region | Key::DefaultRegion
            if !value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) =>
        {
            return Err(wrong(format!("{name}: {shown} is not a region; write it like us-east-1")));
        }
        _ => {}
    }
    Ok(())
}

/// The `AWS_*` variables that do not contradict the configuration.
///
/// Dropped are a second endpoint variable, which the client would prefer, and variables that belong to other
/// credentials. Empty variables are ignored. White space around a value is removed, because it usually comes
/// from the file from which the value was copied.
fn left_to_environment(
    settings: &StoreSettings,
    environment: Vec<(String, String)>,
) -> Vec<Variable> {
    let mut known: Vec<Variable> = environment
        .into_iter()
        .map(|(name, value)| (name, value.trim().to_owned()))
        .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        .filter_map(|(name, value)| {
            let key = name.to_ascii_lowercase().parse().ok()?;
            Some(Variable { name, key, value })
        })
        .collect();
    let own_key = settings.access_key_id.as_ref();
    let same_key = known.iter().any(|variable| {
        variable.key == AmazonS3ConfigKey::AccessKeyId && Some(&variable.value) == own_key
    });
    known.retain(|variable| match variable.key {
        AmazonS3ConfigKey::S3Endpoint => settings.endpoint.is_none(),
        AmazonS3ConfigKey::Token => own_key.is_none() || same_key,
        AmazonS3ConfigKey::SkipSignature => own_key.is_none(),
        _ => true,
    });
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_role_is_asked_where_nobody_gave_credentials() {
        let set = |name: &str, value: &str| vec![(name.to_owned(), value.to_owned())];
        let bare = StoreSettings::url("s3://b");
        assert!(asks_role(&bare, &set("AWS_REGION", "x")));
        assert!(asks_role(&bare, &set("AWS_ACCESS_KEY_ID", " ")));
        assert!(!asks_role(&bare, &set("AWS_ACCESS_KEY_ID", "k")));
        assert!(!asks_role(&bare, &set("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://x")));
        let own = StoreSettings { access_key_id: Some("k".to_owned()), ..bare };
        assert!(!asks_role(&own, &[]));
    }

    #[test]
    fn a_url_names_its_kind_and_root() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let path = folder.path().join("a/b");
        let plain = Store::open(&StoreSettings::url(&path.display().to_string())).expect("plain");
        assert!(plain.is_local() && path.is_dir());
        let file = Store::open(&StoreSettings::url(&format!("file://{}", path.display())));
        assert!(file.expect("file").is_local());
        let memory = Store::open(&StoreSettings::url("memory://m/some/root")).expect("memory");
        assert_eq!(memory.root().as_ref(), "some/root");
        let s3 = StoreSettings {
            endpoint: Some("http://127.0.0.1:1".to_owned()),
            region: Some("here".to_owned()),
            access_key_id: Some("a".to_owned()),
            secret_access_key: Some("bee".to_owned()),
            path_style: Some(true),
            allow_http: Some(true),
            ..StoreSettings::url("s3://bucket/c1")
        };
        assert!(!format!("{s3:?}").contains("bee"), "{s3:?}");
        let s3 = Store::open(&s3).expect("s3");
        assert_eq!(s3.root().as_ref(), "c1");
        assert!(!s3.is_local());
    }

    /// The client's settings for `config` (the body of `store:`) and an environment.
    fn s3(config: &str, environment: &[(&str, &str)]) -> impl Fn(AmazonS3ConfigKey) -> String {
        let text = format!(
            "store:\n    url: s3://bucket/c1\n{config}active_deployment: d\ndeployments:\n  d:\n    \
             hash: {{buckets_per_key: 1}}\n    buckets:\n      b1:\n        n1: [localhost, 4701]\n"
        );
        let parsed = tako_types::config::Config::parse(&text).expect("a valid configuration");
        let settings = StoreSettings::from(parsed.cluster.store.as_ref().expect("a store"));
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let builder = s3_builder(&settings, "bucket", environment.collect()).expect("valid");
        move |key| builder.get_config_value(&key).unwrap_or_default()
    }

    const ALLOW_HTTP: AmazonS3ConfigKey = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);

    #[test]
    fn the_environment_says_what_the_configuration_leaves_out() {
        let environment = [
            ("AWS_ENDPOINT", "http://environment:9000"),
            ("AWS_REGION", "eu-1"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", "token"),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
            ("AWS_BUCKET", "another"),
            ("ENDPOINT", "http://not-ours"),
        ];
        // `no` is the default, so it does not override the environment.
        for config in ["", "    path_style: no\n    allow_http: no\n"] {
            let told = s3(config, &environment);
            assert_eq!(told(AmazonS3ConfigKey::Endpoint), "http://environment:9000");
            assert_eq!(told(AmazonS3ConfigKey::Region), "eu-1");
            assert_eq!(told(AmazonS3ConfigKey::AccessKeyId), "id");
            assert_eq!(told(AmazonS3ConfigKey::SecretAccessKey), "secret");
            assert_eq!(told(AmazonS3ConfigKey::Token), "token");
            assert_eq!(told(ALLOW_HTTP), "true");
            assert_eq!(told(AmazonS3ConfigKey::VirtualHostedStyleRequest), "true");
            assert_eq!(told(AmazonS3ConfigKey::Bucket), "bucket");
        }
        let told = s3("", &[]);
        assert_eq!(told(ALLOW_HTTP), "false");
        assert_eq!(told(AmazonS3ConfigKey::Endpoint), "");
    }

    #[test]
    fn what_the_configuration_says_wins_over_the_environment() {
        let config = "    endpoint: http://configured:9000\n    region: us-2\n    \
                      access_key_id: own\n    secret_access_key: hidden\n    path_style: yes\n    \
                      allow_http: yes\n";
        let told = s3(
            config,
            &[
                ("AWS_ENDPOINT", "http://environment:9000"),
                ("AWS_ENDPOINT_URL_S3", "http://preferred:9000"),
                ("AWS_REGION", "eu-1"),
                ("AWS_DEFAULT_REGION", "eu-2"),
                ("AWS_ACCESS_KEY_ID", "id"),
                ("AWS_SECRET_ACCESS_KEY", "secret"),
                ("AWS_SESSION_TOKEN", "token"),
                ("AWS_SKIP_SIGNATURE", "true"),
                ("AWS_ALLOW_HTTP", "false"),
                ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
            ],
        );
        assert_eq!(told(AmazonS3ConfigKey::Endpoint), "http://configured:9000");
        assert_eq!(told(AmazonS3ConfigKey::S3Endpoint), "", "the client would prefer it");
        assert_eq!(told(AmazonS3ConfigKey::Region), "us-2");
        assert_eq!(told(AmazonS3ConfigKey::AccessKeyId), "own");
        assert_eq!(told(AmazonS3ConfigKey::SecretAccessKey), "hidden");
        assert_eq!(told(AmazonS3ConfigKey::Token), "", "it belongs to another key");
        assert_eq!(told(AmazonS3ConfigKey::SkipSignature), "false");
        assert_eq!(told(ALLOW_HTTP), "true");
        assert_eq!(told(AmazonS3ConfigKey::VirtualHostedStyleRequest), "false");
    }

    #[test]
    fn a_session_token_goes_with_its_key_wherever_that_is_named() {
        let environment = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", "token"),
        ];
        let told = s3("    access_key_id: id\n", &environment);
        assert_eq!(told(AmazonS3ConfigKey::SecretAccessKey), "secret");
        assert_eq!(told(AmazonS3ConfigKey::Token), "token");
    }

    #[test]
    fn a_wrong_variable_is_told_by_its_name_and_an_empty_one_says_nothing() {
        let built = |name: &str, value: &str| {
            let environment = vec![(name.to_owned(), value.to_owned())];
            s3_builder(&StoreSettings::url("s3://bucket"), "bucket", environment)
        };
        for (name, value) in [
            ("AWS_ENDPOINT", "localhost:9000"),
            ("AWS_ENDPOINT_URL", "ftp://127.0.0.1"),
            ("AWS_ENDPOINT_URL_S3", "http://"),
            ("AWS_REGION", "us east"),
            ("AWS_ACCESS_KEY_ID", "a\nb"),
            ("AWS_SECRET_ACCESS_KEY", "gehe\u{fc}m"),
            ("AWS_SESSION_TOKEN", "a\u{7f}"),
        ] {
            let error = built(name, value).expect_err(name).to_string();
            assert!(error.starts_with(name), "{error}");
            assert!(!error.contains("gehe"), "{error}");
        }
        for name in ["AWS_ENDPOINT", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_ALLOW_HTTP"] {
            built(name, "").expect("nothing is said");
        }
        let builder = built("AWS_SESSION_TOKEN", "token\r\n").expect("a line end around it");
        assert_eq!(builder.get_config_value(&AmazonS3ConfigKey::Token).as_deref(), Some("token"));
        let mut own = StoreSettings::url("s3://bucket");
        own.access_key_id = Some("a\0b".to_owned());
        let error = s3_builder(&own, "bucket", Vec::new()).expect_err("a wrong sign").to_string();
        assert!(error.starts_with("store.access_key_id"), "{error}");
    }

    #[test]
    fn a_store_that_an_earlier_release_put_elsewhere_stays_in_use() {
        let home = tempfile::tempdir().expect("a temp folder");
        let (right, misread) = (home.path().join("shop#1/store"), home.path().join("shop"));
        let id = ClusterId(7);
        let is = |id, folder| {
            assert_eq!(StoreSettings::own_folder(&right, id), StoreSettings::folder(folder));
        };
        is(Some(id), &right);
        std::fs::create_dir_all(&misread).expect("a folder");
        std::fs::write(misread.join("cluster"), format!("{:032x}", id.0)).expect("written");
        is(Some(id), &misread);
        is(Some(ClusterId(8)), &right);
        is(None, &right);
        std::fs::create_dir_all(&right).expect("a folder");
        std::fs::write(right.join("cluster"), format!("{:032x}", id.0)).expect("written");
        is(Some(id), &right);
    }

    #[test]
    fn who_only_reads_makes_no_folder() {
        let folder = tempfile::tempdir().expect("a temp folder");
        let typo = StoreSettings::folder(&folder.path().join("typo"));
        let error = Store::open_existing(&typo).expect_err("nothing is there");
        assert!(error.to_string().contains("typo") && !folder.path().join("typo").exists());
        Store::open(&typo).expect("made");
        Store::open_existing(&typo).expect("it is there");
    }

    #[test]
    fn what_names_no_store_is_refused_with_the_reason() {
        for url in ["", "file://x", "s3://", "ftp://x"] {
            let error = Store::open(&StoreSettings::url(url)).expect_err(url);
            assert_eq!(error.kind(), tako_types::ErrorKind::Invalid, "{url}: {error}");
        }
    }

    #[test]
    fn settings_read_from_their_text_and_refuse_what_they_do_not_know() {
        let read: StoreSettings = serde_json::from_str(r#"{"url":"memory://x"}"#).expect("valid");
        assert_eq!(read, StoreSettings::url("memory://x"));
        assert!(serde_json::from_str::<StoreSettings>(r#"{"url":"x","uri":"y"}"#).is_err());
    }
}
