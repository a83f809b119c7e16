//! An S3 server for tests: a running one, or one that is started here and stopped at the end.
//!
//! `TAKO_TEST_S3` selects the server:
//! - a URL: this running server. Its keys are `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, each
//!   `minioadmin` by default.
//! - `minio` or `moto`: this program is started.
//! - `azurite` or `google`: the same tests run on `az://` with Azurite, or on `gs://` with `s3_server/google.py`.
//! - unset: `minio` is started, or `moto_server` if there is no `minio`.
//!
//! Programs are searched in `target/tools` and in the PATH. They run on a free port, with their data in a
//! temporary folder. A test that needs a server is marked `#[ignore]`, and fails if there is none.
//!
//! Invariant: a server that was started here stops with the test process, however that ends, and its folder
//! is removed. The server's shell notices that its standard input closes, and kills the server by its own
//! process id. The server listens on loopback only.

use std::{
    env, fs,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

use crate::{http::Request, ports::free_port, wait::within_deadline};

/// The bucket of all tests. Each test uses its own prefix.
pub const BUCKET: &str = "tako-test";

const VARIABLE: &str = "TAKO_TEST_S3";
const MISSING: &str = "no S3 server found; to get one: examples/minio/get-minio.sh, or \
    TAKO_TEST_S3=http://HOST:PORT; docs/internals/testing.md has more";
const MINIO: &str = "minio";
const MOTO: &str = "moto_server";
const AZURITE: &str = "azurite-blob";
const AZURE_ACCOUNT: &str = "tako";
const AZURE_KEY: &str = "ZHVtbXk=";
const GOOGLE_TOKEN: &str = "dummy";
const DEFAULT_KEY: &str = "minioadmin";

/// Shell script that starts the server and waits for the end of standard input, which comes with the end of
/// the test process. Then it kills the server and removes the folder in its first argument.
const KEEPER: &str = r#"folder=$1; shift; "$@" & server=$!; cat > /dev/null; kill -9 "$server"
    wait "$server"; rm -rf -- "$folder""#;

/// Starts moto with one request at a time. Moto checks a condition and writes in two steps, so several
/// concurrent creates could succeed.
const ONE_AT_A_TIME: &str = "
import threading
from moto import server
lock, application = threading.Lock(), server.DomainDispatcherApplication
answer = application.__call__
def in_turn(*request):
    with lock:
        return answer(*request)
application.__call__ = in_turn
server.main()
";

/// A server that has the bucket [`BUCKET`].
pub struct S3Server {
    /// `s3`, `gs` or `az`.
    pub scheme: &'static str,
    /// The server's URL, such as `http://127.0.0.1:9000`.
    pub endpoint: String,
    /// Key id of a user with all permissions.
    pub access_key_id: String,
    /// The secret of that key.
    pub secret_access_key: String,
    /// The shell around a server that was started here.
    keeper: Option<Child>,
}

enum Program {
    Minio(PathBuf),
    Moto(PathBuf),
    Google(PathBuf),
    Azurite(PathBuf),
}

impl S3Server {
    /// True if `TAKO_TEST_S3` selects a server.
    #[must_use]
    pub fn is_selected() -> bool {
        env::var_os(VARIABLE).is_some_and(|it| !it.is_empty())
    }

    /// A server; `None` if none is selected or installed.
    ///
    /// # Panics
    /// If the selected server is missing, or if the server does not answer.
    pub fn find() -> Option<Self> {
        let named = env::var(VARIABLE).unwrap_or_default();
        let programs: &[&str] = match named.as_str() {
            "" => &[MINIO, MOTO],
            "minio" => &[MINIO],
            "moto" | "google" => &[MOTO],
            "azurite" => &[AZURITE],
            url if url.starts_with("http://") || url.starts_with("https://") => &[],
            other => panic!("{VARIABLE} is `{other}`; give a URL, minio, moto, azurite or google"),
        };
        let server = match Program::find(programs) {
            _ if programs.is_empty() => Self::named(named.trim_end_matches('/')),
            Some(Program::Moto(moto)) if named == "google" => Program::Google(moto).start(),
            Some(program) => program.start(),
            None => {
                let cure = "`.ci/run servers`, `minio` and `clouds` install the servers";
                assert!(
                    named.is_empty(),
                    "{VARIABLE} needs {programs:?}, which is missing; {cure}"
                );
                return None;
            }
        };
        server.make_bucket();
        Some(server)
    }

    /// The server for a test.
    ///
    /// # Panics
    /// If there is none, or if it does not answer.
    #[must_use]
    pub fn require() -> Self {
        Self::find().expect(MISSING)
    }

    /// One server for all tests of this process.
    ///
    /// # Panics
    /// As [`Self::require`].
    pub fn shared() -> &'static Self {
        static SHARED: OnceLock<S3Server> = OnceLock::new();
        SHARED.get_or_init(Self::require)
    }

    /// True if the server was started here, and stops when this value is dropped.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.keeper.is_some()
    }

    /// URL of a root that no other test uses.
    #[must_use]
    pub fn url(&self, test: &str) -> String {
        let nanos = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let nanos = nanos.expect("after 1970").as_nanos();
        format!("{}://{BUCKET}/{test}-{}-{nanos}", self.scheme, std::process::id())
    }

    /// The key id and the secret for a store's settings. Google's client takes none there, so this process needs
    /// the variable `GOOGLE_BEARER_TOKEN`.
    ///
    /// # Panics
    /// If that variable is missing, because the client would then ask the machine's metadata server.
    #[must_use]
    pub fn keys(&self) -> (Option<String>, Option<String>) {
        if self.scheme == "gs" {
            assert_eq!(env::var("GOOGLE_BEARER_TOKEN").as_deref(), Ok(GOOGLE_TOKEN));
            return (None, None);
        }
        (Some(self.access_key_id.clone()), Some(self.secret_access_key.clone()))
    }

    /// The variables with which a process reaches the server.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let Self { endpoint, access_key_id: id, secret_access_key: secret, .. } = self;
        match self.scheme {
            "az" => {
                let text = format!("AccountName={id};AccountKey={secret};BlobEndpoint={endpoint}");
                vec![("AZURE_STORAGE_CONNECTION_STRING", text)]
            }
            "gs" => vec![
                ("GOOGLE_BASE_URL", endpoint.clone()),
                ("GOOGLE_ALLOW_HTTP", "true".to_owned()),
                ("GOOGLE_BEARER_TOKEN", GOOGLE_TOKEN.to_owned()),
            ],
            _ => vec![
                ("AWS_ENDPOINT", endpoint.clone()),
                ("AWS_ALLOW_HTTP", "true".to_owned()),
                ("AWS_REGION", "us-east-1".to_owned()),
                ("AWS_ACCESS_KEY_ID", id.clone()),
                ("AWS_SECRET_ACCESS_KEY", secret.clone()),
            ],
        }
    }

    fn named(url: &str) -> Self {
        let key = |name| env::var(name).unwrap_or_else(|_| DEFAULT_KEY.to_owned());
        Self {
            scheme: "s3",
            endpoint: url.to_owned(),
            access_key_id: key("AWS_ACCESS_KEY_ID"),
            secret_access_key: key("AWS_SECRET_ACCESS_KEY"),
            keeper: None,
        }
    }

    /// Tries to create the bucket with an unsigned request. A server that requires signatures must already
    /// have it.
    fn make_bucket(&self) {
        if self.scheme == "az" {
            let mut node = Command::new("node");
            node.args([
                "--input-type=module",
                "-e",
                include_str!("s3_server/container.mjs"),
                "container",
            ]);
            node.args([&self.endpoint, AZURE_ACCOUNT, AZURE_KEY, BUCKET]);
            return assert!(node.status().expect("node starts").success(), "no container");
        }
        let Some(address) = self.endpoint.strip_prefix("http://") else { return };
        // MinIO reports that it is ready shortly before it accepts requests.
        let status = within_deadline(|| {
            let answer = request(address, "PUT", &format!("/{BUCKET}"));
            Some(answer.expect("the S3 server answers")).filter(|status| *status != 503)
        });
        let status = status.unwrap_or(503);
        assert!(matches!(status, 200 | 403 | 409), "PUT of the bucket was answered {status}");
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        if let Some(keeper) = &mut self.keeper {
            drop(keeper.stdin.take());
            let _ = keeper.wait();
        }
    }
}

impl Program {
    /// Finds the first of these programs that is installed.
    fn find(names: &[&str]) -> Option<Self> {
        let tools = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .map(|folder| folder.join("target/tools"))
            .find(|folder| folder.is_dir());
        let tools = tools.into_iter().flat_map(|tools| {
            [tools.join("moto/bin"), tools.join("azurite/node_modules/.bin"), tools]
        });
        let path = env::var_os("PATH").unwrap_or_default();
        let folders: Vec<PathBuf> = tools.chain(env::split_paths(&path)).collect();
        let (name, program) = names.iter().find_map(|name| {
            let mut programs = folders.iter().map(|folder| folder.join(name));
            Some((*name, programs.find(|program| program.is_file())?))
        })?;
        Some(match name {
            MINIO => Self::Minio(program),
            AZURITE => Self::Azurite(program),
            _ => Self::Moto(program),
        })
    }

    /// Starts the program and waits until it answers.
    fn start(&self) -> S3Server {
        let folder = tempfile::tempdir().expect("a temp folder").keep();
        let port = free_port();
        let address = format!("127.0.0.1:{port}");
        let log_path = folder.join("log");
        let log = File::create(&log_path).expect("a log");

        let mut command = Command::new("sh");
        command.args(["-c", KEEPER, "s3-server"]).arg(&folder);
        let ready = match self {
            Self::Minio(program) => {
                // MinIO treats a folder in each drive as a bucket, so no signed request is needed to create
                // it.
                for drive in 1..=4 {
                    fs::create_dir_all(folder.join(format!("drive{drive}/{BUCKET}")))
                        .expect("a bucket");
                }
                command.arg(program).args(["server", "--quiet", "--address", &address]);
                command.arg(folder.join("drive{1...4}"));
                // Allows drives that are folders on one disk.
                command.env("MINIO_CI_CD", "on");
                command.env("MINIO_ROOT_USER", DEFAULT_KEY);
                command.env("MINIO_ROOT_PASSWORD", DEFAULT_KEY);
                // Otherwise, MinIO serves a console on all addresses, and looks for updates.
                command.env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off");
                "/minio/health/ready"
            }
            Self::Azurite(program) => {
                command.arg(program).args([
                    "--blobHost",
                    "127.0.0.1",
                    "--blobPort",
                    &port.to_string(),
                ]);
                command.args(["--disableTelemetry", "--inMemoryPersistence", "--silent"]);
                command.env("AZURITE_ACCOUNTS", format!("{AZURE_ACCOUNT}:{AZURE_KEY}"));
                "/"
            }
            Self::Moto(program) | Self::Google(program) => {
                // The Python that has moto installed is in the same folder as the program.
                let python = program.with_file_name("python");
                let python = if python.is_file() { python } else { "python3".into() };
                let is_google = matches!(self, Self::Google(_));
                let script =
                    if is_google { include_str!("s3_server/google.py") } else { ONE_AT_A_TIME };
                command.arg(python).args(["-c", script]).env("TOKEN", GOOGLE_TOKEN);
                command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
                "/"
            }
        };
        let keeper = command
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("a log"))
            .stderr(log)
            .spawn()
            .expect("a shell starts");
        // Azurite answers any request without an account with 400.
        let (scheme, path, (id, secret), ready_status) = match self {
            Self::Azurite(_) => {
                ("az", format!("/{AZURE_ACCOUNT}"), (AZURE_ACCOUNT, AZURE_KEY), 400)
            }
            Self::Google(_) => ("gs", String::new(), ("", ""), 200),
            _ => ("s3", String::new(), (DEFAULT_KEY, DEFAULT_KEY), 200),
        };
        let server = S3Server {
            scheme,
            endpoint: format!("http://{address}{path}"),
            access_key_id: id.to_owned(),
            secret_access_key: secret.to_owned(),
            keeper: Some(keeper),
        };
        let is_ready =
            || request(&address, "GET", ready).is_ok_and(|status| status == ready_status);
        assert!(
            within_deadline(|| is_ready().then_some(())).is_some(),
            "the S3 server does not answer; it says:\n{}",
            fs::read_to_string(&log_path).unwrap_or_default()
        );
        server
    }
}

/// Sends one request without a body, and returns the status of the answer.
fn request(address: &str, method: &str, path: &str) -> io::Result<u16> {
    let request = Request { method, path, host: address, headers: "", body: b"" };
    Ok(request.send(address)?.status)
}
