//! Two clusters run on one machine. Operators mix their arguments up, and addresses are reused.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use rustix::process::Signal;

use crate::support::{
    Cluster, Process, free_port, http_with, json, must_end, must_get, must_put, put, wait_for,
};

/// A cluster without configured nodes.
fn sleeping() -> Cluster {
    let mut cluster = Cluster::new(0);
    // Only the drain writes steps.
    cluster.configure_buckets("1h", &[("d", 3, Vec::new())], "d", None);
    let text = fs::read_to_string(cluster.config()).expect("the file");
    fs::write(cluster.config(), text.replace("buckets:\n", "buckets: join\n")).expect("written");
    cluster.start();
    cluster
}

fn beside(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.config().with_file_name(name)
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a temporary folder has a plain name")
}

fn at(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.coordinator)
}

/// Runs a process that must refuse to start, with exit code 2 and these words.
fn must_refuse(arguments: &[&str], words: &str) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tako"));
    command.args(arguments).arg("--stop-with-parent");
    let mut child =
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let code = must_end(&mut child).code();
    let said = std::io::read_to_string(child.stderr.take().expect("a pipe")).expect("text");
    assert!(code == Some(2) && said.contains(words), "{arguments:?}: {code:?}: {said}");
}

/// All files below a folder, with their bytes.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths =
        fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), fs::read(path).expect("a file"))]),
    };
    paths.flat_map(read).collect()
}

#[test]
fn a_node_with_a_mistyped_or_missing_store_does_not_wake_a_cluster() {
    let mut cluster = sleeping();
    let (typo, var, join) = (beside(&cluster, "typo"), beside(&cluster, "other"), at(&cluster));
    let arguments = ["node", "--join", &join, "--var", text(&var), "--store", text(&typo)];
    must_refuse(&arguments, "the same --store");
    let node = cluster.join("a");
    must_put(cluster.proxy, "key", "value");
    assert!(cluster.end_by_hand(node, Signal::TERM).success());

    must_refuse(&arguments, "the same --store");
    must_refuse(&arguments[..5], "the same --store");
    assert!(
        !typo.join("cluster").exists() && cluster.must_order(&["ctl", "status"]).contains("asleep")
    );
    cluster.join("b");
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));
}

#[test]
fn commands_say_that_a_cluster_sleeps_and_that_its_store_was_emptied() {
    let mut cluster = sleeping();
    let node = cluster.join("a");
    must_put(cluster.proxy, "key", "value");
    assert!(cluster.end_by_hand(node, Signal::TERM).success());
    for order in [&["ctl", "scrub"][..], &["ctl", "revert", "--at", "-1s", "--key", "key"]] {
        let (code, said) = cluster.order(order);
        assert!(code == Some(6) && said.contains("the cluster sleeps"), "{code:?} {said}");
    }

    let (store, away) = (cluster.var().join("store"), beside(&cluster, "away"));
    fs::rename(&store, &away).and_then(|()| fs::create_dir(&store)).expect("replaced");
    let said = wait_for("the report", || {
        Some(cluster.order(&["ctl", "status"])).filter(|(code, _)| *code == Some(1))
    });
    assert!(said.1.contains("was emptied") && !said.1.contains("all data is in"), "{said:?}");

    fs::remove_dir_all(&store).and_then(|()| fs::rename(&away, &store)).expect("put back");
    wait_for("its end", || (cluster.order(&["ctl", "status"]).0 == Some(0)).then_some(()));
    cluster.join("b");
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));
}

#[test]
fn an_empty_disk_at_the_address_of_the_only_node_is_a_loss_unless_the_cluster_slept() {
    let mut cluster = sleeping();
    let (store, port) = (cluster.var().join("store"), free_port().to_string());
    cluster.arguments = ["--store", text(&store), "--rpc-port", &port].map(str::to_owned).into();
    let has_loss =
        |cluster: &Cluster| cluster.order(&["ctl", "status"]).1.contains("possible_loss");
    let first = cluster.join("a");
    must_put(cluster.proxy, "key", "value");
    assert!(cluster.end_by_hand(first, Signal::TERM).success());
    let second = cluster.join("b");
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));
    assert!(!has_loss(&cluster));

    cluster.end_by_hand(second, Signal::KILL);
    cluster.join("c");
    assert_eq!(must_get(cluster.proxy, "key").as_deref(), Some("value"));
    wait_for("the report", || has_loss(&cluster).then_some(()));
}

#[test]
fn a_coordinator_without_a_store_learns_its_cluster_and_keeps_it() {
    let mut cluster = sleeping();
    let (config, var) = (cluster.config(), beside(&cluster, "storeless"));
    let start = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tako"));
        command.args([
            "coordinator",
            "--stop-with-parent",
            "--config",
            text(&config),
            "--var",
            text(&var),
        ]);
        Process::start(command.stdin(Stdio::piped()).stderr(Stdio::null())).expect("it starts")
    };
    cluster.kill("c1");
    let coordinator = start();
    let node = cluster.join("a");
    must_put(cluster.proxy, "key", "value");
    assert!(cluster.end_by_hand(node, Signal::TERM).success());
    drop(coordinator);

    let coordinator = start();
    must_refuse(
        &["node", "--join", &at(&cluster), "--var", text(&beside(&cluster, "b"))],
        "--store",
    );
    drop(coordinator);
}

#[test]
fn a_folder_that_is_started_for_another_cluster_stays_untouched() {
    let (mut ours, theirs) = (sleeping(), sleeping());
    let node = ours.join("a");
    must_put(ours.proxy, "uncovered", "value");
    ours.end_by_hand(node, Signal::KILL);
    let (var, join) = (beside(&ours, "a"), at(&theirs));
    let (own_store, other_store) = (ours.var().join("store"), theirs.var().join("store"));
    let before = files(&var.join("data"));

    let port = free_port().to_string();
    for more in [
        &["--join", &join, "--store", text(&other_store)][..],
        &["--join", &join, "--store", text(&own_store)],
        &["--join", &join, "--store", text(&other_store), "--rpc-port", &port],
        &["--coordinator", &join, "--id", "j1", "--store", text(&other_store)],
        &["--coordinator", &join, "--id", "j1", "--store", text(&own_store)],
    ] {
        must_refuse(&[&["node", "--var", text(&var)], more].concat(), "belongs to cluster");
    }
    let lock = |files: &mut BTreeMap<PathBuf, _>| files.retain(|path, _| !path.ends_with("lock"));
    let mut both = [before, files(&var.join("data"))];
    both.iter_mut().for_each(lock);
    assert!(both[0] == both[1], "the folder was changed");
    assert!(theirs.must_order(&["ctl", "status"]).contains("asleep"));
    ours.join("a");
    assert_eq!(must_get(ours.proxy, "uncovered").as_deref(), Some("value"));

    // The same holds for the folders of a proxy and a coordinator, and for commands.
    let (own, config) = (ours.var(), ours.config());
    ours.kill("p1");
    must_refuse(
        &["proxy", "--coordinator", &join, "--port", &port, "--var", text(&own)],
        "belongs to cluster",
    );
    let (code, said) = ours.order(&["ctl", "status", "-c", &join]);
    assert!(code == Some(2) && said.contains("different clusters"), "{said}");
    ours.kill("c1");
    for store in [other_store, beside(&ours, "typo")] {
        let arguments = ["--config", text(&config), "--store", text(&store), "--var", text(&own)];
        must_refuse(&[&["coordinator"][..], &arguments].concat(), "belongs to cluster");
    }
}

#[test]
fn another_cluster_at_the_addresses_of_a_node_and_the_coordinator_is_refused_and_reported() {
    let mut ours = Cluster::started(3);
    must_put(ours.proxy, "key", "ours");
    let own = json(ours.proxy, "/cluster").expect("a status")["sha256"].clone();
    ours.kill("n1");
    // The other cluster has one node, with the same name and address, and a later configuration.
    let mut theirs = Cluster::new(1);
    (theirs.nodes[0], theirs.more) = (ours.nodes[0], "epoch: 50\n".to_owned());
    theirs.configure("1s", 1);
    theirs.start();

    let events = |port| json(port, "/events").map(|events| events.to_string()).unwrap_or_default();
    wait_for("the report", || {
        events(ours.proxy).contains("a node of another cluster").then_some(())
    });
    must_put(ours.proxy, "astray", "x");
    ours.must_order(&["ctl", "put", "by-command", "x"]);
    assert_eq!(must_get(ours.proxy, "by-command").as_deref(), Some("x"));
    let (code, said) = ours.order(&["ctl", "status"]);
    assert!(code == Some(1) && said.contains("another cluster"), "{said}");

    ours.kill("c1");
    theirs.kill("c1");
    theirs.coordinator = ours.coordinator;
    theirs.more = "epoch: 51\n".to_owned();
    theirs.configure("1s", 1);
    theirs.start_by_hand("coordinator", "c1");
    let is_refused =
        |port| json(port, "/cluster").is_some_and(|it| it["configuration_refused"].is_string());
    wait_for("the refusal", || {
        (is_refused(ours.proxy) && is_refused(ours.nodes[1].0)).then_some(())
    });
    // Processes also start beside the stranger.
    for (role, id) in [("proxy", "p1"), ("node", "n2")] {
        ours.kill(id);
        ours.start_by_hand(role, id);
    }
    assert_eq!(must_get(ours.proxy, "key").as_deref(), Some("ours"));
    assert_eq!(json(ours.proxy, "/cluster").expect("a status")["sha256"], own);
    for key in ["astray", "by-command"] {
        assert_eq!(must_get(theirs.proxy, key), None);
    }

    let id = json(theirs.coordinator, "/status").expect("a status")["cluster"].clone();
    let header = format!("x-tako-cluster: {}\r\n", id.as_str().expect("an id"));
    let status = |port| http_with("GET", port, "/healthz", &header, b"").expect("an answer").0;
    assert_eq!((status(ours.proxy), status(theirs.proxy)), (421, 200));
    assert!(put(theirs.proxy, "own", "x"));
}
