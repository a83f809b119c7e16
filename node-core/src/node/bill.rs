//! Estimates the price of a month of this node's requests to the object store, from those of the last hour.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::Node;

const EVERY: Duration = Duration::from_secs(60);
const SAMPLES_MAX: usize = 61;

impl Node {
    /// Runs until it is dropped.
    pub(super) async fn estimate_bill(self: Arc<Self>) {
        let (store, mut samples) = (self.replica.engine().snapshots().store(), VecDeque::new());
        loop {
            // The first sample comes after the requests of the start, which do not recur.
            sleep(EVERY).await;
            let (now, counts) = (Instant::now(), store.counts());
            if let Some((then, earlier)) = samples.front() {
                let dollars = counts.since(earlier).dollars_a_month(now - *then);
                *self.replica.bill_cents.lock() = Some((100.0 * dollars).round() as u32);
            }
            samples.push_back((now, counts));
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
        }
    }
}
