//! Tests of what the status says about the safety of the data: unstored writes, the reach of history, damage and losses.

use std::time::Duration;

use tako_flatbuf::Safety;
use tako_snapshot::fault::{Match, Op, When};
use tokio::time::sleep;

use crate::common::{
    Cluster,
    logged::{HOUR, INTERVAL, MINUTE, config, config_of_one},
    put,
};

const SECOND: Duration = Duration::from_secs(1);

fn safety(cluster: &Cluster) -> Safety {
    cluster.serving("n1").safety().expect("a node reports")
}

fn age_of(cluster: &Cluster, micros: u64) -> Duration {
    let now = cluster.node("n1").replica.engine().clock().now_micros();
    Duration::from_micros(now - micros)
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn the_age_of_unstored_writes_grows_in_an_outage_and_ends_seconds_after_it() {
    // The store returns at different points of the pause between two attempts.
    for outage in [77, 87, 97] {
        let mut cluster = Cluster::logging(&config(4, "")).await;
        let proxy = cluster.proxy("p1").await;
        cluster.fill("n1", 20, "flushed").await;
        sleep(INTERVAL + 2 * SECOND).await;
        assert_eq!(safety(&cluster).unstored, Duration::ZERO, "the log has them");

        cluster.faults.refuse_all();
        for n in 0..outage {
            // Each write replaces the one before, and the age still counts from the first.
            put(cluster.serving("n2"), "k0", &n.to_string()).await.expect("written");
            sleep(SECOND).await;
        }
        let age = proxy.serving.safety().expect("nodes report").unstored;
        assert!((outage - 2..outage + 3).contains(&age.as_secs()), "{age:?} after {outage} s");

        cluster.faults.clear();
        sleep(5 * SECOND).await;
        assert_eq!(safety(&cluster).unstored, Duration::ZERO, "after {outage} s");
        cluster.rebuild().await;
        assert_eq!(cluster.value("k0").await, (outage - 1).to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_stay_unstored_for_minutes_are_a_trouble() {
    let cluster = Cluster::logging(&config_of_one(1, "")).await;
    cluster.faults.slow(Some(HOUR));
    put(cluster.serving("n1"), "k0", "new").await.expect("written");
    sleep(3 * MINUTE).await;
    let text = cluster.serving("n1").health().text();
    assert!(text.contains("the object store lacks the writes of the last 18"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn damage_ends_the_state_whole_at_every_process_until_it_is_mended() {
    let mut cluster = Cluster::logging(&config(2, "")).await;
    let proxy = cluster.proxy("p1").await;
    let findings = cluster.node("n3").replica.engine().findings();
    findings.damage("a table", "a table is torn; put it back");
    sleep(3 * SECOND).await;
    for serving in [&*proxy.serving, cluster.serving("n1"), cluster.serving("n3")] {
        let text = serving.health().text();
        assert!(text.starts_with("degraded: damage: a table is torn; put it back"), "{text}");
    }
    findings.mended("a table");
    sleep(3 * SECOND).await;
    assert_eq!(proxy.serving.health().state(), "whole");
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_named_for_a_week_also_after_restarts_and_an_outage_of_the_store() {
    let mut cluster = Cluster::logging(&config_of_one(1, "")).await;
    cluster.faults.fail_from(Match::op(Op::Put).on("losses"), 0, When::Before);
    cluster.node("n1").replica.engine().findings().loss("shop went back");
    sleep(MINUTE).await;
    cluster.faults.clear();
    sleep(MINUTE).await;
    let before = safety(&cluster).losses;
    assert_eq!(before.iter().map(|loss| &*loss.text).collect::<Vec<_>>(), ["shop went back"]);

    cluster.crash_all().await;
    cluster.start_configured().await;
    sleep(SECOND).await;
    assert_eq!(safety(&cluster).losses, before);
    cluster.crash_all().await;
    sleep(7 * 24 * HOUR).await;
    cluster.start_configured().await;
    sleep(SECOND).await;
    assert_eq!(safety(&cluster).losses, []);
}

#[tokio::test(start_paused = true)]
async fn history_reaches_back_to_its_start_or_its_window_also_after_restarts_and_changes() {
    let settings =
        |history| config_of_one(1, &format!("history: {history}\nsegment_history: off\n"));
    let mut cluster = Cluster::logging(&settings("1h")).await;
    let mut restart_with = async |history, pause| {
        cluster.crash_all().await;
        sleep(pause).await;
        std::fs::write(cluster.dir.path().join("config.yaml"), settings(history)).expect("written");
        cluster.start_configured().await;
        sleep(SECOND).await;
        let found = safety(&cluster);
        assert_eq!(found.databases_since_micros, None);
        found.values_since_micros.map(|since| age_of(&cluster, since).as_secs() / 60)
    };
    assert_eq!(restart_with("1h", 30 * MINUTE).await, Some(30));
    assert_eq!(restart_with("1h", 2 * HOUR).await, Some(60));
    assert_eq!(restart_with("1d", MINUTE).await, Some(60), "older states are gone");
    assert_eq!(restart_with("off", MINUTE).await, None);
    assert_eq!(restart_with("1d", MINUTE).await, Some(0));
}
