//! The replicas that a listing asks.

use tako_flatbuf::Listing;
use tako_types::NAMESPACE_VALUES;

use super::*;
use crate::replication::List;

#[tokio::test(start_paused = true)]
async fn the_partitions_of_a_listing_are_spread_over_their_replicas() {
    let document = one_bucket(16, 3);
    let ids = document.replicas(PartitionId(0)).to_vec();
    let (serving, fakes, _stop) = serving_over(document, &ids).await;
    for fake in fakes.values() {
        fake.answers(|_| {
            let (entries, upto) = (Vec::new(), None);
            Some(Ok(Response::List(Listing { entries, upto, step: StepNumber(0), voting: true })))
        });
    }
    let list = List { namespace: NAMESPACE_VALUES, prefix: Bytes::new(), after: None };
    let listed = serving.list(list).next(&serving, 9, LONG).await.expect("all answer");
    assert!(listed.is_empty());
    let asked: Vec<usize> = fakes.values().map(|fake| fake.asked("other")).collect();
    assert!(asked.iter().all(|count| (5..=6).contains(count)), "{asked:?}");
}
