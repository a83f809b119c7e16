//! Trough's ports of a real node: with the Python client, and with TLS.

use std::{
    fs::File,
    path::Path,
    process::{Command, Stdio},
};

use crate::{
    memcached::must_run,
    support::{Cluster, Process, free_port, must_be_ready, tako, wait_for},
};

/// A node without a coordinator. It ends with the test.
struct Node {
    _process: Process,
    /// Manager, reader and writer.
    ports: [u16; 3],
}

impl Node {
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        let ports @ [manager, reader, writer] = [(); 3].map(|()| free_port());
        let log = File::create(cluster.config().with_file_name("node.log")).expect("a log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_tako"));
        command.args(["node", "--id", "n1", "--stop-with-parent"]).args(arguments);
        command.arg(format!("--trough={manager},{reader},{writer}"));
        command.arg("--config").arg(cluster.config()).arg("--var").arg(cluster.var());
        command.stdin(Stdio::piped()).stderr(log);
        Self { _process: Process::start(&mut command).expect("started"), ports }
    }
}

#[test]
#[ignore = "needs Python"]
fn the_python_client_answers_as_troughs_client_does() {
    let cluster = Cluster::new(1);
    let (node, http) = (Node::start(&cluster, &[]), cluster.nodes[0].0);
    must_be_ready(http);
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", root.join("examples/trough")).env("no_proxy", "*").arg("-B");
    python.arg(root.join("tests/clients/python/trough_client.py"));
    must_run("Python", python.args(node.ports.iter().chain([&http]).map(u16::to_string)));
}

#[test]
#[ignore = "needs curl"]
fn with_tls_the_manager_returns_a_url_with_https() {
    let cluster = Cluster::new(1);
    let certs = cluster.config().with_file_name("certs");
    let certs = certs.to_str().expect("a plain name");
    assert!(tako(&["tls", "create", certs, "--host", "127.0.0.1"]).status.success());
    let node = Node::start(&cluster, &["--tls", certs]);
    let post = |url: &str, body: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-sf", "--noproxy", "*", "--cacert", &format!("{certs}/ca.pem")]);
        let done = curl.args(["--max-time", "20", "-d", body, url]).output().expect("curl runs");
        done.status.success().then(|| String::from_utf8(done.stdout).expect("text"))
    };
    let [manager, _, writer] = node.ports;
    let url = wait_for("the manager", || post(&format!("https://127.0.0.1:{manager}/"), "r&d"));
    assert_eq!(url, format!("https://127.0.0.1:{writer}/?segment=r%26d"));
    assert_eq!(post(&url, "create table t (x)").as_deref(), Some("OK"));
}
