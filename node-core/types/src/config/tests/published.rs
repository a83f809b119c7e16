//! Tests of the document that a coordinator publishes: its placement, its migration and its settings.

use std::{collections::BTreeMap, sync::Arc};

use super::*;
use crate::{ClusterId, ErrorKind, NodeId, PartitionId, StepNumber};

fn published() -> Published {
    let config = Arc::new(parse(&format!("partitions: 4\n{THREE}")));
    let table = vec![vec![0, 1], vec![1, 2], vec![2, 0], vec![1, 0]];
    Published::new(5, config, BTreeMap::from([("d".to_owned(), table)]), None).expect("fits")
}

#[test]
fn a_published_document_answers_who_holds_what() {
    let document = published();
    let ids = |p| document.replicas(PartitionId(p)).iter().map(NodeId::as_str).collect::<Vec<_>>();
    assert_eq!(ids(0), ["n1", "n2", "n3"]);
    assert_eq!(ids(1), ["n3", "n4"]);
    assert!(ids(4).is_empty());
    assert_eq!(document.partitions_of(&"n4".into()), [PartitionId(1), PartitionId(2)]);
    assert_eq!(document.quorum(PartitionId(0)), Quorum { n: 3, w: 2, r: 2, may_lower: false });
    assert_eq!(document.quorum(PartitionId(1)), Quorum { n: 2, w: 2, r: 1, may_lower: false });
    assert_eq!(document.node(&"n3".into()).map(|n| n.rpc_port), Some(4713));
    assert_eq!(document.bucket_of(&"n2".into()), Some("b1"));
    assert!(document.node(&"n9".into()).is_none());
    assert_eq!((document.partitions_log2(), document.nodes().count()), (2, 4));
}

#[test]
fn the_cluster_of_a_document_reads_back_and_leaves_its_epoch_as_it_is() {
    let (id, source) = (crate::ClusterId(u128::MAX), crate::ClusterId(7));
    let cluster = Some(crate::Lineage { id, restored_from: vec![source] });
    let bytes = published().of_cluster(cluster.clone()).encode();
    let again = Published::decode(&bytes).expect("whole");
    assert_eq!((again.epoch, &again.cluster), (published().epoch, &cluster));
    assert_eq!(again.of_cluster(None).encode(), published().encode());
    let damaged = String::from_utf8(bytes).expect("JSON").replace(&id.hex(), "ff");
    assert!(Published::decode(damaged.as_bytes()).is_err());
}

#[test]
fn a_published_document_reads_back_and_damage_is_found() {
    let document = published();
    let bytes = document.encode();
    let again = Published::decode(&bytes).expect("whole");
    assert_eq!((again.epoch, &again.config), (document.epoch, &document.config));
    assert_eq!((again.table(), again.encode()), (document.table(), bytes.clone()));
    let text = String::from_utf8(bytes).expect("JSON");
    let damaged = |from: &str, to: &str| {
        assert!(text.contains(from));
        Published::decode(text.replacen(from, to, 1).as_bytes()).expect_err("damaged")
    };
    assert!(matches!(damaged("4713", "4799"), PublishedError::Hash { .. }));
    for (from, to) in [
        ("[\"b2\",\"b3\"]", "[\"b2\",\"b2\"]"),
        ("[\"b2\",\"b3\"]", "[\"b2\",\"b9\"]"),
        (",[\"b2\",\"b3\"]", ""),
        ("\"d\":[[", "\"e\":[["),
    ] {
        // The hash reveals damage. A mistake of the writer has the right hash, so the check of the
        // table must find it.
        let PublishedError::Hash { expected, found } = damaged(from, to) else { panic!("{to}") };
        let signed = text.replacen(from, to, 1).replacen(&expected, &found, 1);
        let error = Published::decode(signed.as_bytes()).expect_err("wrong");
        assert!(matches!(error, PublishedError::Table { .. }), "{to}: {error}");
    }
    let error = Published::decode(&text.as_bytes()[..text.len() / 2]).expect_err("torn");
    assert_eq!(error.kind(), ErrorKind::Corrupt);
}

/// A migration from `d` to `e`. Partition 0 moves from {n1, n2, n3} to {n2, n5}. Partition 3 stays
/// on {n3, n4}.
fn moving(phase: Phase) -> Result<Published, PublishedError> {
    let target = if phase == Phase::Leave { "" } else { "target_deployment: e\n" };
    let config = parse(&format!(
        "partitions: 4\n{target}{THREE}    e:\n        hash: {{buckets_per_key: 1}}\n        \
         buckets:\n            x: {{n2: [localhost, 5712, 4712], n5: [localhost, 5715, 4715]}}\n\
         \x20           y: {{n3: [localhost, 5713, 4713], n4: [localhost, 5714, 4714]}}\n"
    ));
    let barrier = match phase {
        Phase::ReadNew => (0..4).map(StepNumber).collect(),
        _ => Vec::new(),
    };
    let tables = BTreeMap::from([
        ("d".to_owned(), vec![vec![0, 1], vec![1, 2], vec![2, 0], vec![1, 2]]),
        ("e".to_owned(), vec![vec![0], vec![0], vec![0], vec![1]]),
    ]);
    Published::new(
        6,
        Arc::new(config),
        tables,
        Some(Migration { phase, other: "e".into(), barrier }),
    )
}

#[test]
fn each_phase_says_who_reads_who_writes_and_who_may_hold_something() {
    let of = |phase, p| {
        let document = moving(phase).expect("fits");
        let ids =
            |nodes: &[NodeId]| nodes.iter().map(|id| id.as_str().to_owned()).collect::<Vec<_>>();
        let placement = document.placement(PartitionId(p));
        let also = placement.also_write.as_ref().map(|set| ids(&set.nodes));
        (ids(&placement.read.nodes), also, ids(&placement.holders), placement.barrier)
    };
    let (old, new): (Vec<_>, Vec<_>) =
        (["n1", "n2", "n3"].map(str::to_owned).into(), ["n2", "n5"].map(str::to_owned).into());
    let all: Vec<_> = ["n1", "n2", "n3", "n5"].map(str::to_owned).into();
    let none = StepNumber(0);
    assert_eq!(of(Phase::Join, 0), (old.clone(), None, all.clone(), none));
    assert_eq!(of(Phase::WriteBoth, 0), (old.clone(), Some(new.clone()), all.clone(), none));
    assert_eq!(of(Phase::Leave, 0), (old.clone(), None, all.clone(), none));
    assert_eq!(of(Phase::ReadNew, 0), (new, Some(old), all, none));
    assert_eq!(of(Phase::ReadNew, 2).3, StepNumber(2));
    // This partition does not move: nothing is written twice, and no node waits for a step.
    let stays: Vec<_> = ["n3", "n4"].map(str::to_owned).into();
    assert_eq!(of(Phase::ReadNew, 3), (stays.clone(), None, stays, none));
    let document = moving(Phase::Join).expect("fits");
    assert_eq!(document.nodes().count(), 5);
    assert_eq!(document.node(&"n5".into()).map(|n| n.rpc_port), Some(4715));
    assert_eq!(document.bucket_of(&"n2".into()), Some("b1"), "by its place in the active one");
}

#[test]
fn a_migration_travels_with_its_document_counts_for_the_hash_and_must_fit() {
    for phase in [Phase::Join, Phase::WriteBoth, Phase::ReadNew, Phase::Leave] {
        let document = moving(phase).expect("fits");
        let again = Published::decode(&document.encode()).expect("whole");
        assert_eq!((again.epoch, &again.migration), (document.epoch, &document.migration));
    }
    let hash = |phase| moving(phase).expect("fits").epoch.sha256;
    assert_ne!(hash(Phase::Join), hash(Phase::WriteBoth));
    let document = moving(Phase::Join).expect("fits");
    let refused = |migration: Migration| {
        let tables = [("d", document.table()), ("e", document.table_of("e").expect("a table"))];
        let tables = tables.map(|(name, table)| (name.to_owned(), table.clone())).into();
        let error = Published::new(6, document.config.clone(), tables, Some(migration));
        error.expect_err("does not fit").to_string()
    };
    let migration =
        |phase, other: &str| Migration { phase, other: other.into(), barrier: Vec::new() };
    assert!(refused(migration(Phase::Join, "x")).contains("no layout `x`"));
    assert!(refused(migration(Phase::Join, "d")).contains("is the active layout"));
    assert!(refused(migration(Phase::Leave, "e")).contains("does not fit the target"));
    let none = refused(migration(Phase::ReadNew, "e"));
    assert!(
        none.contains("read-new with 0 snapshot numbers in `barrier` for 4 partitions"),
        "{none}"
    );
    let one = Migration { barrier: vec![StepNumber(1)], ..migration(Phase::WriteBoth, "e") };
    assert!(
        refused(one).contains("write-both with 1 snapshot numbers in `barrier` for 4 partitions")
    );
}

/// The published document of [`THREE`] with more settings, after a round through its bytes.
fn published_with(more: &str, generation: u8) -> Published {
    let config = Arc::new(parse(&format!("partitions: 1\n{THREE}{more}")));
    let tables = BTreeMap::from([("d".to_owned(), vec![vec![0, 1]])]);
    let cluster = ClusterId::drawn(7 << 64, false).of_generation(generation);
    let document = Published::new(5, config.clone(), tables, None).expect("fits");
    let again = Published::decode(&document.of_cluster(Some(cluster.into())).encode());
    let again = again.expect("whole");
    assert_eq!(again.config, config, "{more}");
    again
}

#[test]
fn a_size_that_equals_its_placeholder_is_kept_in_every_form() {
    let all = "journal: {memory: 32MiB}\ncache: {records: 32MiB, memory: 16MiB, disk: 256MiB}\n";
    let plain = published_with("", 2);
    assert_eq!(plain.config.cluster.cache, CacheSettings::default());
    for more in ["cache: {disk: 256MiB}\n", all] {
        let document = published_with(more, 2);
        let config = &*document.config;
        assert_eq!(config.cluster.cache.disk_bytes, Some(256 << 20));
        assert_eq!(&parse(&config.to_yaml()), config);
        assert_eq!(&parse(&config.to_canonical_json()), config);
        assert_eq!(Config::placeholder_warnings(&config.to_yaml()), [""; 0]);
        assert_ne!(config.sha256(), plain.config.sha256());
        assert_eq!(document.epoch, plain.epoch, "earlier releases compute the same hash");
    }
}

#[test]
fn only_new_clusters_keep_a_day_of_history_unasked() {
    let hours = |more, generation| {
        let document = published_with(more, generation);
        let history = document.config.cluster.history_of(document.cluster_id());
        history.map(|time| time.as_secs() / 3_600)
    };
    assert_eq!([0, 1, crate::GENERATION].map(|it| hours("", it)), [None, None, Some(24)]);
    assert_eq!([0, 1, 2].map(|it| hours("history: off\n", it)), [None; 3]);
    assert_eq!([0, 1, 2].map(|it| hours("history: 2h\n", it)), [Some(2); 3]);
}

#[test]
fn a_file_changes_the_settings_that_keep_the_past_only_if_it_names_them() {
    let long = "segment_history: 7d\nchanges: 7d\nstep_interval: 20m\nhistory: 7d\n";
    let off = "segment_history: off\nchanges: off\nstep_interval: off\nhistory: off\n";
    for (generation, in_force, file, result) in [
        (0, long, "", long),
        (2, long, "", long),
        (0, long, off, off),
        (0, off, off, off),
        (2, off, "", off),
        (2, off, long, long),
        (2, "", off, off),
        // These repeat the default. The release 0.2.0 published nothing for `history: off`.
        (0, off, "", ""),
        (1, "", "history: off\n", ""),
    ] {
        let settings = |more: &str| parse(&format!("{THREE}{more}")).cluster;
        let mut wanted = settings(file);
        wanted.keep_features_of(&published_with(in_force, generation));
        assert_eq!(wanted, settings(result), "{generation}: {in_force:?}, then {file:?}");
    }
}
