//! The decisions about automatic changes, without a network. The simulator tests them with one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tako_flatbuf::{NodeState, PartitionStanding, Standing};
use tako_types::{
    NodeId,
    config::{Config, Published},
};
use tokio::time::advance;

use super::{
    layout::{self, Changes},
    plan::{Course, course, plan},
    rebase::rebase,
    report::{Machine, Reply, Report, Resources, Started, Wish},
    roster::Roster,
    scale::{Load, Scaler, p99},
    watch::{Sighting, Witness},
};
use crate::{Standings, safe::judge};

const FOUR: &str = "{b1: {n1: [h, 1]}, b2: {n2: [h, 2]}, b3: {n3: [h, 3]}, b4: {n4: [h, 4]}}";
const SECOND: Duration = Duration::from_secs(1);

fn file(buckets: &str, more: &str) -> Config {
    let text = format!(
        "auto_replace: on\nactive_deployment: d\ndeployments: {{d: {{buckets: {buckets}}}}}\n{more}"
    );
    Config::parse(&text).expect("valid")
}

fn published(config: Config, before: Option<&Published>) -> Published {
    let number = before.map_or(1, |it| it.epoch.number + 1);
    let document = tako_ring::publish(Arc::new(config), number, before).expect("a layout");
    Published::decode(&document.encode()).expect("every process can read it")
}

fn ids(names: &[&str]) -> BTreeSet<NodeId> {
    names.iter().map(|name| NodeId::new(name)).collect()
}

fn silent(names: &[&str]) -> Changes {
    Changes { silent: ids(names), ..Changes::default() }
}

fn standings(document: &Published, down: &BTreeSet<NodeId>) -> Standings {
    let row = |partition| PartitionStanding {
        partition,
        holder: true,
        adopted_lsn: None,
        last_lsn: Default::default(),
        step: Default::default(),
        uncovered: 0,
        recovered: true,
        voting: true,
        coverage: Vec::new(),
        has_log: false,
        is_crowded: false,
    };
    let standing = Standing {
        cluster: None,
        epoch: 1,
        noted: 0,
        state: NodeState::Serving,
        incarnation: Default::default(),
        partitions: document.partitions().map(row).collect(),
        more: false,
        disk_fault: None,
        store_fault: None,
        generation: 0,
        ahead_micros: 0,
    };
    document
        .nodes()
        .filter(|it| !down.contains(&it.id))
        .map(|it| (it.id.clone(), standing.clone()))
        .collect()
}

/// The configuration after a whole move.
fn moved(document: &Published, changes: &Changes) -> Result<Published, String> {
    let begun = plan(document, &standings(document, &changes.silent), changes)?;
    let target = begun.config.target.clone().expect("a target");
    Ok(published(layout::ending_with(&begun, &target), Some(&begun)))
}

fn machine(token: &str, rpc_port: u16) -> Machine {
    Machine {
        token: token.into(),
        host: "h".into(),
        rpc_port,
        http_port: None,
        memcached_port: None,
        zone: None,
        weight: 1.0,
        accept_loss: false,
    }
}

fn joining(machines: impl IntoIterator<Item = Machine>) -> Changes {
    let joining = machines.into_iter().map(|it| it.claim(&NodeId::new(&it.token))).collect();
    Changes { joining, ..Changes::default() }
}

fn ask(roster: &mut Roster, document: &Published, machine: Machine) -> Reply {
    roster.on_report(
        document,
        Report { id: None, wish: Wish::Serve, machine: Some(machine), usage: None, started: None },
    )
}

/// Twelve rounds in which these nodes answer, and the first one hears `heard`.
async fn watch(sighting: &mut Sighting, document: &Published, answering: &[&str], heard: &[&str]) {
    for _ in 0..12 {
        advance(SECOND).await;
        let mut heard: Vec<_> = ids(heard).into_iter().map(|id| (id, 500)).collect();
        let witness = |id| {
            (
                id,
                Witness {
                    state: NodeState::Serving,
                    heard: std::mem::take(&mut heard),
                    ..Witness::default()
                },
            )
        };
        sighting.record(document, ids(answering).into_iter().map(witness).collect());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_is_silent_only_if_a_majority_answers_and_nobody_hears_it() {
    let (document, mut sighting) = (published(file(FOUR, ""), None), Sighting::default());
    watch(&mut sighting, &document, &["n1", "n2", "n3"], &["n4"]).await;
    assert_eq!(sighting.down(), ids(&[]), "one node hears it");
    watch(&mut sighting, &document, &["n1", "n2"], &[]).await;
    assert_eq!(sighting.down(), ids(&[]), "half of the nodes are no majority");
    watch(&mut sighting, &document, &["n1", "n2", "n3"], &[]).await;
    assert_eq!(sighting.silent_for(10 * SECOND), ids(&["n4"]));
    advance(60 * SECOND).await;
    assert_eq!(sighting.down(), ids(&[]), "the coordinator was suspended");
}

#[test]
fn a_replaced_node_costs_no_copy_and_its_return_restores_the_operators_layout() {
    let mirrors = "{a: {n1: [h, 1], n2: [h, 2], n3: [h, 3]}, b: {n4: [h, 4], n5: [h, 5], n6: [h, 6]}}, hash: {buckets_per_key: 1}";
    for buckets in [FOUR, mirrors] {
        let before = published(file(buckets, ""), None);
        let healed = moved(&before, &silent(&["n4"])).expect("safe");
        for p in healed.partitions() {
            let kept = healed.replicas(p).iter().filter(|id| before.replicas(p).contains(id));
            assert!(2 <= kept.count() && healed.replicas(p).len() == 3, "{buckets}: {p}");
        }
        assert!(healed.node(&"n4".into()).is_none());
        let back = moved(&healed, &Changes { returning: ids(&["n4"]), ..Changes::default() })
            .expect("safe");
        assert_eq!(back.config, before.config);
    }
}

#[test]
fn no_node_is_replaced_without_a_spare_one_or_a_quorum() {
    let four = published(file(FOUR, ""), None);
    assert!(moved(&four, &silent(&["n3", "n4"])).expect_err("two of three").contains("not safe"));
    let mut recovering = standings(&four, &ids(&["n4"]));
    recovering
        .get_mut(&"n1".into())
        .expect("it answers")
        .partitions
        .iter_mut()
        .for_each(|row| row.recovered = false);
    assert!(
        plan(&four, &recovering, &silent(&["n4"]))
            .expect_err("one intact")
            .contains("n1 is recovering")
    );
    let three = moved(&four, &silent(&["n4"])).expect("safe");
    assert_eq!(
        moved(&three, &silent(&["n3"])).expect_err("no spare"),
        "no other node can take the place of n3"
    );
    let one = published(file(&format!("{FOUR}, consistency: one"), ""), None);
    assert!(
        moved(&one, &silent(&["n4"])).expect_err("it may have the only copy").contains("needs 3")
    );
}

/// The answers of four nodes that serve and hear each other.
fn well(document: &Published) -> BTreeMap<NodeId, Witness> {
    let witness = Witness {
        state: NodeState::Serving,
        heard: document.nodes().map(|it| (it.id.clone(), 0)).collect(),
        tells_heard: true,
        epoch: document.epoch.number,
        ..Witness::default()
    };
    document.nodes().map(|it| (it.id.clone(), witness.clone())).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_takes_no_writes_for_the_whole_time_is_replaced() {
    let (four, mut roster) = (published(file(FOUR, ""), None), Roster::default());
    for (seconds, is_full, replaced) in
        [(8, true, &[][..]), (1, false, &[]), (8, true, &[]), (4, true, &["n4"])]
    {
        for _ in 0..seconds {
            advance(SECOND).await;
            let mut witnesses = well(&four);
            witnesses.get_mut(&"n4".into()).expect("one of four").disk_fault =
                is_full.then(|| "full".into());
            roster.sighting.record(&four, witnesses);
        }
        assert_eq!(roster.changes(&four), silent(replaced));
    }
    assert!(!roster.sighting.is_ready(&"n4".into()));
}

#[test]
fn no_node_may_stop_while_another_answers_but_cannot_do_its_work() {
    type Harm = fn(&mut Standing, &mut Witness);
    let four = published(file(FOUR, ""), None);
    let harms: [(&str, Harm); 5] = [
        ("n3 takes no writes: full", |it, _| it.disk_fault = Some("full".into())),
        ("n3 cannot use the object store", |it, _| it.store_fault = Some("away".into())),
        ("n3 does not reach n", |_, it| it.heard.clear()),
        ("n3 has a clock that is off by 100 s", |_, it| it.clock_micros = 100_000_000),
        ("n3 does not have the configuration", |_, it| it.epoch = 0),
    ];
    for (words, harm) in harms {
        let (mut standings, mut witnesses) = (standings(&four, &ids(&[])), well(&four));
        assert_eq!(judge(&four, &standings, &ids(&["n1"]), &witnesses).against, [""; 0]);
        let n3 = NodeId::new("n3");
        harm(
            standings.get_mut(&n3).expect("it answers"),
            witnesses.get_mut(&n3).expect("it answers"),
        );
        let against = |stop| judge(&four, &standings, &ids(&[stop]), &witnesses).against.join("\n");
        assert!(against("n1").contains(words), "{words}: {}", against("n1"));
        assert_eq!(against("n3"), "", "the node itself may stop");
    }
}

#[test]
fn a_newcomer_beside_a_lost_one_of_two_joined_nodes_learns_of_accept_loss() {
    let asleep = published(file("join", ""), None);
    let one = published(
        layout::handed_over(&asleep, &machine("j1", 1).claim(&"j1".into())),
        Some(&asleep),
    );
    let two = moved(&one, &joining([machine("j2", 2)])).expect("safe");
    let refused = plan(&two, &standings(&two, &ids(&["j2"])), &joining([machine("j3", 3)]));
    let why = refused.expect_err("j2 is needed");
    assert!(why.contains("start j2 again") && why.contains("--accept-loss"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn the_wait_of_a_node_that_keeps_failing_is_told_while_it_lasts() {
    let healed = moved(&published(file(FOUR, ""), None), &silent(&["n4"])).expect("safe");
    let (mut roster, n4) = (Roster::default(), NodeId::new("n4"));
    (0..3).for_each(|_| roster.on_failure(&n4, None));
    for second in 0..45 {
        roster.on_report(
            &healed,
            Report {
                id: Some(n4.clone()),
                wish: Wish::Serve,
                machine: None,
                usage: None,
                started: None,
            },
        );
        let told = roster.held_back(&healed);
        assert_eq!(
            told.iter().any(|(_, why)| why.contains("3 times") && why.contains("40 s")),
            second < 40
        );
        assert_eq!(told.is_empty(), roster.changes(&healed).returning.contains(&n4));
        advance(SECOND).await;
    }
}

#[test]
fn joined_nodes_are_placed_by_zone_and_weight() {
    let zoned = |n: u16| Machine {
        zone: Some(format!("z{}", n % 3)),
        weight: if n < 4 { 1.0 } else { 3.0 },
        ..machine(&format!("j{n}"), n)
    };
    let asleep = published(file("join", ""), None);
    let awake =
        published(layout::handed_over(&asleep, &zoned(1).claim(&"j1".into())), Some(&asleep));
    let grown = moved(&awake, &joining((1..=6).map(zoned))).expect("safe");
    assert_eq!(tako_ring::zone_warnings(&grown), Vec::<String>::new());
    let held = |id: &str| grown.partitions_of(&id.into()).len();
    assert!(2 * held("j1") < held("j4"), "{} and {}", held("j1"), held("j4"));
}

#[test]
fn the_operators_file_still_applies_after_automatic_moves() {
    let healed = moved(&published(file(FOUR, ""), None), &silent(&["n4"])).expect("safe");
    let grown = moved(&healed, &joining([machine("j1", 9)])).expect("safe");
    for unchanged in [&file(FOUR, ""), &healed.config, &grown.config] {
        assert_eq!(rebase(&grown, unchanged).as_ref(), Ok(&*grown.config));
    }
    let edited = file(
        &format!("{}, read_repair: no", FOUR.replace("h, 4", "other, 4")),
        "request_deadline: 1s",
    );
    let merged = rebase(&grown, &edited).expect("no migration");
    let active = merged.active_deployment();
    assert_eq!((merged.cluster.request_deadline, active.read_repair), (SECOND, false));
    assert!(active.away().all(|n4| n4.host == "other") && active.node(&"j1".into()).is_some());
    assert!(rebase(&grown, &file(&FOUR.replace("n2", "n7"), "")).is_err(), "another layout");
    assert!(rebase(&grown, &file(&FOUR.replace("h, 2", "h, 9"), "")).is_err(), "the address of j1");
}

#[tokio::test(start_paused = true)]
async fn an_id_belongs_to_one_machine_while_its_node_answers() {
    let (asleep, mut roster) = (published(file("join", ""), None), Roster::default());
    assert_eq!(ask(&mut roster, &asleep, machine("a", 5)).id, Some("j1".into()));
    assert_eq!(ask(&mut roster, &asleep, machine("b", 6)).id, Some("j2".into()));
    let awake =
        published(layout::handed_over(&asleep, &roster.hand_overs(&asleep)[0]), Some(&asleep));
    let mut roster = Roster::default();
    assert!(ask(&mut roster, &awake, machine("a", 5)).is_placed, "another master knows it too");
    watch(&mut roster.sighting, &awake, &["j1"], &[]).await;
    assert_eq!(ask(&mut roster, &awake, machine("a", 7)).id, None, "a copy of its folder");
    assert_eq!(ask(&mut roster, &awake, machine("c", 5)).id, None, "its address");
    watch(&mut roster.sighting, &awake, &[], &[]).await;
    assert!(!ask(&mut roster, &awake, machine("d", 8)).inherits, "j1 may have the only copies");
    assert!(ask(&mut roster, &awake, Machine { accept_loss: true, ..machine("d", 8) }).inherits);
}

#[test]
fn every_master_tells_only_the_machine_that_got_a_vacant_place_that_it_wakes_the_cluster() {
    let hand_over = |before: &Published, token: &str| {
        published(layout::handed_over(before, &machine(token, 5).claim(&"j1".into())), Some(before))
    };
    let wakes = |document: &Published, token: &str| {
        ask(&mut Roster::default(), document, machine(token, 5)).wakes
    };
    let awake = hand_over(&published(file("join", ""), None), "a");
    assert!(wakes(&awake, "a") && !wakes(&awake, "b"));
    let later = published((*awake.config).clone(), Some(&awake));
    assert!(wakes(&later, "a"));
    let inherited = hand_over(&later, "b");
    assert!(!wakes(&inherited, "b") && !wakes(&hand_over(&inherited, "a"), "a"));
}

/// The reason why the move is given up after these seconds.
fn rejection(begun: &Published, roster: &Roster, seconds: u32) -> String {
    match course(begun, roster, seconds * SECOND) {
        Course::Reject(mut nodes) if nodes.len() == 1 => nodes.remove(0).1,
        other => panic!("{other:?}"),
    }
}

/// Twelve rounds in which the newcomer j1 reports, and answers nobody. Neither do the `dead` nodes.
async fn report_unheard(
    roster: &mut Roster,
    document: &Published,
    started: Option<Started>,
    dead: &[&str],
) {
    for _ in 0..12 {
        advance(SECOND).await;
        let mut witnesses = well(document);
        witnesses.retain(|id, _| id.as_str() != "j1" && !dead.contains(&id.as_str()));
        let heard: Vec<_> = witnesses.keys().map(|id| (id.clone(), 0)).collect();
        witnesses.values_mut().for_each(|it| it.heard.clone_from(&heard));
        roster.sighting.record(document, witnesses);
        let machine = Some(machine("j1", 9));
        roster.on_report(
            document,
            Report { id: None, wish: Wish::Serve, machine, usage: None, started: started.clone() },
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_that_still_starts_is_awaited_unless_it_delays_a_replacement() {
    let three = FOUR.replace(", b4: {n4: [h, 4]}", "");
    for (buckets, dead, is_awaited) in
        [(FOUR, &[][..], true), (&three, &["n3"], true), (FOUR, &["n3"], false)]
    {
        let (before, mut roster) = (published(file(buckets, ""), None), Roster::default());
        let begun = plan(&before, &standings(&before, &ids(&[])), &joining([machine("j1", 9)]))
            .expect("safe");
        report_unheard(&mut roster, &begun, None, dead).await;
        if is_awaited {
            assert_eq!(
                course(&begun, &roster, 12 * SECOND),
                Course::Wait(vec!["j1".into()]),
                "{buckets}"
            );
            continue;
        }
        roster.on_failure(&"j1".into(), Some(rejection(&begun, &roster, 12)));
        assert_eq!(roster.changes(&before), silent(dead), "the next move is without it");
    }
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_that_listens_elsewhere_is_told_and_joins_at_once_with_another_address() {
    let (four, mut roster) = (published(file(FOUR, ""), None), Roster::default());
    let begun =
        plan(&four, &standings(&four, &ids(&[])), &joining([machine("j1", 9)])).expect("safe");
    report_unheard(&mut roster, &begun, Some(Started::default()), &[]).await;
    roster.on_failure(&"j1".into(), Some(rejection(&begun, &roster, 12)));
    let (_, why) = roster.held_back(&four).pop().expect("it waits");
    assert!(why.contains("--advertise") && why.ends_with("after 20 s"), "{why}");
    ask(&mut roster, &four, machine("j1", 10));
    advance(SECOND).await;
    assert_eq!(roster.changes(&four), joining([machine("j1", 10)]));
}

#[tokio::test(start_paused = true)]
async fn a_node_gets_no_partitions_while_its_disk_takes_no_writes() {
    let (four, mut roster) = (published(file(FOUR, ""), None), Roster::default());
    report_unheard(&mut roster, &four, Some(Started { disk_fault: Some("full".into()) }), &[])
        .await;
    assert_eq!(roster.changes(&four), Changes::default());
    assert_eq!(roster.held_back(&four), [("j1".into(), "j1 takes no writes: full".to_owned())]);
    report_unheard(&mut roster, &four, Some(Started::default()), &[]).await;
    assert_eq!(roster.changes(&four), joining([machine("j1", 9)]));
}

#[tokio::test(start_paused = true)]
async fn a_move_to_a_node_that_dies_or_that_others_do_not_hear_is_given_up() {
    let (four, mut roster) = (published(file(FOUR, ""), None), Roster::default());
    let begun =
        plan(&four, &standings(&four, &ids(&[])), &joining([machine("j1", 9)])).expect("safe");
    let j1 = || vec![NodeId::new("j1")];
    watch(&mut roster.sighting, &begun, &["j1", "n1", "n2", "n3", "n4"], &[]).await;
    assert_eq!(course(&begun, &roster, 12 * SECOND), Course::Wait(j1()));
    assert!(rejection(&begun, &roster, 60).starts_with("j1 was not reached at h:9"));
    watch(&mut roster.sighting, &begun, &["n1", "n2", "n3", "n4"], &[]).await;
    assert_eq!(course(&begun, &roster, 12 * SECOND), Course::Abort(j1()));
}

#[tokio::test(start_paused = true)]
async fn the_wanted_number_follows_lasting_load_within_bounds_and_cool_down() {
    let config = file(
        "join",
        "autoscale: {max: 12, cpu: 50%, memory: 80, latency: 10ms, cooldown: 1m, sleep_after: 5m}",
    );
    let rule = published(config, None).config.cluster.autoscale.clone().expect("a rule");
    let load = |nodes, cpu, memory| Load {
        nodes,
        usage: Some(Resources { cpu, memory, disk: 1.0 }),
        has_requests: true,
        ..Load::default()
    };
    let mut scaler = Scaler::new(&load(3, 0.5, 0.0));
    let asleep = Load { asleep: true, ..Load::default() };
    for (seconds, load, wanted, why) in [
        (90, load(3, 0.53, 0.0), 3, "within the tolerance"),
        (20, load(3, 1.0, 0.0), 3, "a spike"),
        (20, load(3, 1.0, 0.0), 6, "it lasts"),
        (45, load(6, 0.1, 1.0), 6, "cool-down"),
        (10, load(6, 0.1, 1.0), 8, "memory"),
        (70, Load { p99_seconds: Some(0.02), ..load(8, 0.1, 0.0) }, 10, "latency"),
        (70, load(10, 1.0, 0.0), 12, "max"),
        (90, Load { usage: None, ..load(12, 0.0, 0.0) }, 12, "reports are missing"),
        (50, load(12, 0.01, 0.0), 12, "low for less than a cool-down"),
        (20, load(12, 0.01, 0.0), 3, "min"),
        (301, Load { has_requests: false, ..load(3, 0.0, 0.0) }, 0, "idle"),
        (900, asleep.clone(), 0, "asleep"),
        (1, Load { has_requests: true, ..asleep }, 3, "a request"),
    ] {
        for _ in 0..seconds {
            advance(SECOND).await;
            scaler.update(&rule, &load);
        }
        assert_eq!(scaler.wanted, wanted, "{why}");
    }
}

#[test]
fn the_percentile_needs_enough_requests() {
    assert_eq!(p99(&[0, 0, 0, 0, 98, 2]), Some(0.00175));
    assert_eq!(p99(&[0, 0, 0, 0, 9, 2]), None);
}
