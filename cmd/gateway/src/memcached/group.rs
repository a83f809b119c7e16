//! Collects the plain writes that arrive together on a thread, for `QuorumClient::put_group`.
//!
//! The first write starts a task. The runtime runs it after all connections that are ready now, and it takes
//! their writes. There is no timer.

use std::sync::Arc;

use parking_lot::Mutex;
use tako_node_core::replication::{OpenWrite, Write, Written};
use tokio::sync::oneshot;

use crate::Gateway;

/// A write's result, or the write again if its caller must finish it.
type Answer = Result<Written, (Box<Write>, OpenWrite)>;

/// The writes that wait for the next group.
#[derive(Default)]
pub(super) struct WriteGroup(Arc<Mutex<Vec<Member>>>);

struct Member {
    write: Box<Write>,
    answer: oneshot::Sender<Answer>,
}

impl WriteGroup {
    /// Adds a write. No answer comes if the process ends meanwhile.
    pub(super) fn join(
        &self,
        gateway: &Arc<Gateway>,
        write: Box<Write>,
    ) -> oneshot::Receiver<Answer> {
        let (answer, answered) = oneshot::channel();
        let mut members = self.0.lock();
        members.push(Member { write, answer });
        if members.len() == 1 {
            drop(members);
            tokio::spawn(put_all(gateway.clone(), self.0.clone()));
        }
        answered
    }
}

/// Ends within the deadline of a request. The members' connections wait for it.
async fn put_all(gateway: Arc<Gateway>, waiting: Arc<Mutex<Vec<Member>>>) {
    let members: Vec<Member> = waiting.lock().drain(..).collect();
    let writes: Vec<&Write> = members.iter().map(|member| &*member.write).collect();
    let results = gateway.serving.put_group(&writes, gateway.deadline()).await;
    for (Member { write, answer }, result) in members.into_iter().zip(results) {
        // The client may be gone.
        let _ = answer.send(result.map_err(|open| (write, open)));
    }
}
