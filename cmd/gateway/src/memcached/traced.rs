//! The span of a memcached client's traced request. The protocols cannot carry a client's own
//! trace, so each trace begins here.

use tako_telemetry::{Active, entered, telling, tracer};
use tako_types::Kind;

use super::{
    execute::execute,
    port::Port,
    request::{Operation, Outcome},
    room::Room,
};

/// Like [`execute`], within a span if there is one. `execute` has a large future, which moves to
/// the heap only then.
pub(super) async fn execute_traced(
    port: &Port,
    span: Option<Active>,
    operations: Vec<Operation>,
    room: &Room,
) -> Vec<Outcome> {
    let Some(span) = span else { return execute(port, operations, room).await };
    telling(Some(span), Box::pin(execute(port, operations, room)), |span, outcomes| {
        tell(span, outcomes)
    })
    .await
}

/// The span of a request; `None` if it is not traced.
pub(super) fn begin(operations: &[Operation]) -> Option<Active> {
    tracer()?;
    let name = name_of(operations.first()?);
    let mut span = entered(None, || Some(name.into()))?;
    span.set("db.system.name", "memcached");
    span.set("db.operation.name", name);
    if 1 < operations.len() {
        span.set("db.operation.batch.size", operations.len());
    }
    Some(span)
}

fn name_of(operation: &Operation) -> &'static str {
    match operation {
        Operation::Get(_) | Operation::Fetch(_) => "get",
        Operation::Put(write) if write.kind == Kind::Tombstone => "delete",
        Operation::Put(_) => "set",
        Operation::Change(_) => "change",
    }
}

fn tell(span: &mut Active, outcomes: &[Outcome]) {
    if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_))) {
        span.fail("unavailable");
    }
}
