//! Tests of standbys that take over by themselves, and of coordinators that keep no file.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tako_coordinator::{CoordinatorOptions, NodeGroup};
use tako_types::config::Phase;
use tokio::time::sleep;

use crate::common::{FILE, Machine, Running, World, file, until};

const ON: &str = "failover: on\nmaster_coordinator: c1\n";
/// Several times `failover`, and longer than the interval between two requests to the store.
const A_WHILE: Duration = Duration::from_secs(65);

async fn start_two(world: &World) -> ([Machine; 2], Running, Running) {
    let machines = ["c1", "c2"].map(|id| world.machine(id, &file("d", None, ON)));
    let (c1, c2) = (machines[0].start().await, machines[1].start().await);
    (machines, c1, c2)
}

async fn until_master(world: &World, id: &str) -> u64 {
    until(&format!("{id} is master"), async || {
        let newest = world.newest().await;
        (newest.config.master() == Some(id)).then_some(newest.epoch.number)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_standby_finishes_a_move_that_only_the_dead_master_was_told_to_finish() {
    for phase in [Phase::Join, Phase::WriteBoth, Phase::ReadNew, Phase::Leave] {
        let world = World::new().await;
        let (machines, c1, _c2) = start_two(&world).await;
        *world.stuck_in.lock() = Some(phase);
        c1.must_take(&file("d", Some("t"), ON)).await;
        c1.must_take(&file("t", None, &format!("{ON}request_deadline: 7s\n"))).await;
        world.until_phase(Some(phase)).await;
        c1.kill().await;
        *world.stuck_in.lock() = None;
        let end = world.until_phase(None).await;
        assert_eq!(
            (end.config.active.as_str(), end.config.master()),
            ("t", Some("c2")),
            "{phase:?}"
        );
        assert_eq!(end.config.cluster.request_deadline.as_secs(), 7, "{phase:?}");
        assert_eq!(end.succession.ordered, None);
        let c1 = machines[0].start().await;
        sleep(A_WHILE).await;
        assert_eq!((c1.published().epoch, world.newest().await.epoch), (end.epoch, end.epoch));
        c1.until_error(None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_still_names_the_old_master_changes_settings_but_not_the_master() {
    let world = World::new().await;
    let (machines, c1, c2) = start_two(&world).await;
    c1.kill().await;
    let number = until_master(&world, "c2").await;
    sleep(A_WHILE).await;
    assert_eq!(c2.status().await["last_error"], serde_json::Value::Null);
    assert_eq!(c2.status().await["failover"]["silent"][0], "c1");
    machines[1].write(&file("d", None, &format!("{ON}request_deadline: 7s\n")));
    let changed = c2.until_epoch(number + 1).await;
    assert_eq!(changed.config.master(), Some("c2"));
    assert_eq!(changed.config.cluster.request_deadline.as_secs(), 7);
    // The operator can still give the role back.
    let c1 = machines[0].start().await;
    c1.must_take(&file("d", None, &format!("{ON}epoch: {}\n", number + 2))).await;
    let back = c2.until_epoch(number + 2).await;
    assert_eq!(
        (back.config.master(), back.succession.stands_in_for.as_deref()),
        (Some("c1"), None)
    );
}

#[tokio::test(start_paused = true)]
async fn a_takeover_does_not_apply_the_older_file_of_the_standby() {
    let world = World::new().await;
    let c1 =
        world.machine("c1", &file("d", None, &format!("{ON}request_deadline: 7s\n"))).start().await;
    let machine = world.machine("c2", &file("d", None, ON));
    let c2 = machine.start().await;
    machine.lose_next_answer();
    c1.kill().await;
    let number = until_master(&world, "c2").await;
    c2.until_error(Some("the file is older")).await;
    sleep(A_WHILE).await;
    let newest = world.newest().await;
    assert_eq!(
        (newest.epoch.number, newest.config.cluster.request_deadline.as_secs()),
        (number, 7)
    );
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_is_cut_off_says_why_it_does_not_take_over() {
    let world = World::new().await;
    let (_machines, _c1, c2) = start_two(&world).await;
    for host in ["c1", "n1", "n2"] {
        world.network.cut_both("c2", host);
    }
    sleep(A_WHILE).await;
    assert_eq!(world.newest().await.epoch.number, 1);
    let status = c2.status().await;
    let why = status["failover"]["waits_for"].as_str().expect("a reason");
    assert!(why.contains("only 0 of 1 nodes") && why.contains("--take-over"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn a_master_is_replaced_if_only_it_lacks_the_store() {
    let world = World::new().await;
    let (machines, c1, _c2) = start_two(&world).await;
    machines.iter().for_each(|machine| machine.set_store_away(true));
    sleep(3 * A_WHILE).await;
    machines.iter().for_each(|machine| machine.set_store_away(false));
    sleep(3 * A_WHILE).await;
    assert_eq!(world.newest().await.epoch.number, 1, "the outage was one for all");
    machines[0].set_store_away(true);
    let number = until_master(&world, "c2").await;
    machines[0].set_store_away(false);
    c1.until_epoch(number).await;
}

#[tokio::test(start_paused = true)]
async fn a_command_of_an_earlier_release_keeps_the_settings_that_it_does_not_know() {
    let world = World::new().await;
    let text = file("d", None, "failover: off\ntransaction_limit: 5m\n");
    let c1 = world.machine("c1", &text).start().await;
    let before = c1.published();
    // Such a command knows only this part, and writes out every default.
    let mut order = serde_json::from_slice::<serde_json::Value>(&before.encode()).expect("JSON")["configuration"].take();
    order["request_deadline"] = "7s".into();
    let (status, ..) = c1
        .request("PUT /configuration HTTP/1.1\r\nif-match: *", order.to_string().as_bytes())
        .await;
    let settings = &c1.published().config.cluster;
    assert_eq!((status, settings.request_deadline.as_secs()), (200, 7));
    assert_eq!(settings.failover, Some(Duration::ZERO));
    assert_eq!(settings.transaction_limit, Some(Duration::from_secs(300)));
}

/// Records the numbers of machines that a coordinator asks for.
#[derive(Default)]
struct Group(Mutex<Vec<usize>>);

#[async_trait]
impl NodeGroup for Group {
    async fn resize(&self, machines: usize) -> Result<(), String> {
        self.0.lock().push(machines);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_sets_the_number_of_machines_only_after_it_has_taken_over() {
    let world = World::new().await;
    let text = file("d", None, &format!("{ON}autoscale: {{min: 3, max: 5}}\n"));
    let c1 = world.machine("c1", &text).start().await;
    let (machine, group) = (world.machine("c2", &text), Arc::new(Group::default()));
    let options = CoordinatorOptions { node_group: Some(group.clone()), ..machine.options() };
    let _c2 = machine.try_start_with(options).await.expect("it starts");
    sleep(A_WHILE).await;
    assert!(group.0.lock().is_empty());
    c1.kill().await;
    sleep(A_WHILE).await;
    assert_eq!(group.0.lock().last(), Some(&2));
}

async fn start_without_file(machine: &Machine) -> Result<Running, String> {
    machine.try_start_with(machine.options().only_first()).await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn with_only_a_first_file_orders_outlive_the_disk_and_the_file_stays_as_it_is() {
    let world = World::new().await;
    let first = file("d", None, ON);
    let machine = world.machine("c1", &first);
    let c1 = start_without_file(&machine).await.expect("it starts");
    *world.stuck_in.lock() = Some(Phase::WriteBoth);
    c1.must_take(&file("d", Some("t"), ON)).await;
    c1.must_take(&file("t", None, ON)).await;
    let both = world.until_phase(Some(Phase::WriteBoth)).await;
    assert_eq!(machine.read(FILE), Some(first.clone()));
    c1.kill().await;
    let machine = world.machine("c1", &first);
    let c1 = start_without_file(&machine).await.expect("it starts with an empty disk");
    assert_eq!(c1.published().epoch, both.epoch);
    *world.stuck_in.lock() = None;
    assert_eq!(world.until_phase(None).await.config.active, "t");
    c1.kill().await;
    let c1 = start_without_file(&machine).await.expect("it starts with its disk");
    sleep(A_WHILE).await;
    c1.until_error(None).await;
    assert_eq!(world.newest().await.config.active, "t");
}

#[tokio::test(start_paused = true)]
async fn a_first_file_of_another_cluster_is_refused() {
    let world = World::new().await;
    let first = file("d", None, ON);
    world.machine("c1", &first).start().await.kill().await;
    let cases = [
        (first.replace("partitions: 2", "partitions: 4"), "it has 2 partitions, not 4"),
        (first.replace(", 80]", ", 81]"), "its coordinators are c1:80, c2:80, c3:80"),
    ];
    for (text, cause) in cases {
        let error = start_without_file(&world.machine("c1", &text)).await.err().expect("refused");
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(world.newest().await.epoch.number, 1);
}
