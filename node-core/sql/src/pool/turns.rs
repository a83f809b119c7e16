//! Lets tokens take turns at the processes for short scripts.
//!
//! Requests get such a process in the order in which they ask. Only one request of each token may ask at a time. So a
//! token with many requests delays another by two of them at most: one that runs, and one that has asked.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

/// The requests of one token that have not asked yet.
type Line = Arc<tokio::sync::Mutex<()>>;

/// The lines for one process, or for several that serve alike.
#[derive(Default)]
pub(super) struct Turns(Mutex<HashMap<String, Line>>);

impl Turns {
    /// Awaits `ask` once no earlier request of this token does. Without a token, it does so at once.
    pub(super) async fn take<T>(&self, token: Option<&str>, ask: impl Future<Output = T>) -> T {
        let Some(token) = token else { return ask.await };
        let line = {
            let mut lines = self.0.lock();
            lines.retain(|_, line| 1 < Arc::strong_count(line));
            lines.entry(token.to_owned()).or_default().clone()
        };
        let _turn = line.lock().await;
        ask.await
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::join_all};

    use super::*;

    #[tokio::test]
    async fn a_late_token_does_not_wait_for_all_requests_of_another() {
        let (turns, process) = (Turns::default(), tokio::sync::Mutex::new(Vec::new()));
        let busy = process.lock().await;
        let request = async |token| turns.take(Some(token), process.lock()).await.push(token);
        let mut all = Box::pin(join_all(["a", "a", "a", "b"].map(request)));
        assert!((&mut all).now_or_never().is_none());
        drop(busy);
        all.await;
        assert_eq!(*process.lock().await, ["a", "b", "a", "a"]);
    }
}
