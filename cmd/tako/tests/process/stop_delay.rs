//! A process that is told to stop fails `/readyz` first, and serves on for `--stop-delay`.

use std::{thread, time::Duration};

use rustix::process::{Pid, Signal};

use crate::support::{Cluster, http, must_be_ready, must_get, must_put, signal, wait_for};

/// Starts a process with this delay, and waits until it is ready at `port`.
fn with_delay(cluster: &mut Cluster, (role, id, port): (&str, &str, u16), delay: &str) -> Pid {
    cluster.environment = vec![("TAKO_STOP_DELAY", delay.to_owned())];
    cluster.start_by_hand(role, id);
    must_be_ready(port);
    cluster.last_by_hand()
}

#[test]
fn a_stopping_process_is_not_ready_but_serves_until_its_delay_ends_or_a_second_signal_comes() {
    let mut cluster = Cluster::started(1);
    for process @ (_, id, port) in
        [("proxy", "p1", cluster.proxy), ("node", "n1", cluster.nodes[0].0)]
    {
        cluster.kill(id);
        let pid = with_delay(&mut cluster, process, "1h");
        signal(pid, Signal::TERM);
        let status = |path| http("GET", port, path, b"").expect("the port is open").0;
        wait_for("/readyz to fail", || (status("/readyz") == 503).then_some(()));
        // Two signals within a moment count as one.
        thread::sleep(Duration::from_millis(500));
        assert_eq!(status("/healthz"), 200);
        must_put(port, "key", id);
        assert_eq!(must_get(port, "key").as_deref(), Some(id));
        assert_eq!(cluster.end_by_hand(pid, Signal::TERM).code(), Some(130));

        let pid = with_delay(&mut cluster, process, "100ms");
        assert_eq!(cluster.end_by_hand(pid, Signal::TERM).code(), Some(0));
    }
}

#[test]
fn the_processes_of_tako_cluster_have_no_delay() {
    let mut cluster = Cluster::new(1);
    cluster.environment = vec![("TAKO_STOP_DELAY", "1h".to_owned())];
    cluster.start();
    assert!(cluster.stop().success());
    assert!(!cluster.launcher_log().contains("killing"), "{}", cluster.launcher_log());
}
