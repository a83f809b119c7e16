use std::sync::Barrier;

use tako_disk::FsDisk;
use tako_types::config::Config;

use super::*;

/// A configuration with this number; another `interval_s` gives it other content.
fn document(number: u64, interval_s: u64) -> Published {
    let text = format!(
        "partitions: 4\nsnapshot: {{interval: {interval_s}s}}\nactive_deployment: d\ndeployments:\n  \
         d:\n    hash: {{buckets_per_key: 1}}\n    buckets:\n      b1:\n        n1: [localhost, 4701]\n"
    );
    let config = Arc::new(Config::parse(&text).expect("a valid configuration"));
    tako_ring::publish(config, number, None).expect("it can be laid out")
}

/// Offers all configurations at the same time, each from its own thread.
fn adopt_at_once(cell: &ConfigCell, documents: Vec<Published>) {
    let start = Barrier::new(documents.len());
    std::thread::scope(|scope| {
        for document in documents {
            let start = &start;
            scope.spawn(move || {
                start.wait();
                let _ = cell.adopt(document);
            });
        }
    });
}

#[test]
fn of_documents_that_arrive_at_once_the_newest_is_in_force_and_on_disk() {
    for _ in 0..8 {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let cell =
            ConfigCell::new(document(1, 1), Arc::new(FsDisk), Some(folder.path().to_owned()))
                .expect("kept");
        adopt_at_once(&cell, (2..=7).map(|number| document(number, number)).collect());
        assert_eq!(cell.epoch().number, 7, "an older document came late");
        let kept = newest_kept(&FsDisk, folder.path()).expect("a document");
        assert_eq!(kept.epoch, cell.epoch());
        assert_eq!(cell.refused(), None);
    }
}

#[test]
fn of_two_documents_of_one_number_the_one_in_force_is_the_one_on_disk() {
    for _ in 0..8 {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let cell =
            ConfigCell::new(document(1, 1), Arc::new(FsDisk), Some(folder.path().to_owned()))
                .expect("kept");
        adopt_at_once(&cell, (2..=5).map(|interval_s| document(2, interval_s)).collect());
        let kept = newest_kept(&FsDisk, folder.path()).expect("a document");
        assert_eq!(kept.epoch, cell.epoch());
        assert!(cell.refused().is_some_and(|reason| reason.contains("differs")));
    }
}

/// A configuration of the same cluster after a restore to a root with another number of partitions.
fn restored(number: u64, partitions: u32) -> Published {
    let mut config = (*document(number, 1).config).clone();
    config.partitions = partitions;
    tako_ring::publish(Arc::new(config), number, None).expect("it can be laid out")
}

#[test]
fn what_was_kept_may_be_followed_by_anything_newer_only_until_it_was_confirmed() {
    let cell = |provisional: bool| {
        let cell = ConfigCell::new(document(1, 1), Arc::new(FsDisk), None).expect("kept");
        if provisional { cell.provisional() } else { cell }
    };
    assert!(cell(false).adopt(restored(2, 8)).is_err());
    let kept = cell(true);
    assert_eq!(kept.adopt(restored(2, 8)).ok(), Some(true));
    assert!(kept.adopt(restored(3, 16)).is_err(), "only the first one");
    let confirmed = cell(true);
    assert_eq!(confirmed.adopt(document(1, 1)).ok(), Some(false));
    assert!(confirmed.adopt(restored(2, 8)).is_err());
}

#[tokio::test]
async fn a_staged_configuration_is_saved_first_and_adopted_without_the_disk() {
    use tako_disk::fault::{Call, Fault, FaultDisk, MemDisk};
    let (disk, folder) =
        (Arc::new(FaultDisk::new(Arc::new(MemDisk::default()))), PathBuf::from("/etc"));
    let cell = Arc::new(
        ConfigCell::new(document(1, 1), disk.clone(), Some(folder.clone())).expect("kept"),
    );
    let on_disk = || newest_kept(&*disk, &folder).expect("a document").epoch;
    for refused in [restored(2, 8), document(1, 9)] {
        cell.stage(refused).await;
        assert_eq!(on_disk(), cell.epoch());
    }
    cell.stage(document(2, 2)).await;
    assert_eq!((cell.epoch().number, on_disk().number), (1, 2));
    disk.fail_always(Call::Create, Fault::Error(io::ErrorKind::StorageFull));
    cell.adopt_staged().await;
    assert_eq!(cell.epoch().number, 2);
    cell.stage(document(3, 3)).await;
    cell.adopt_staged().await;
    assert_eq!(cell.epoch().number, 2, "it is not on disk");
}
