//! Samples the threads of this process, for `GET /debug/pprof/profile`. Outside a profile, it costs nothing.

use std::time::Duration;

use futures::future::BoxFuture;
use pprof::{ProfilerGuardBuilder, protos::Message as _};
use tokio::{task::spawn_blocking, time::sleep};

/// Samples for each second of processor time. It is no divisor of the usual timers.
const HERTZ: i32 = 99;
/// Unwinding a stack within these libraries could wait for a lock that the interrupted thread holds.
const SKIPPED: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];

/// Returns a profile in pprof's format. If the caller is dropped, the sampling ends.
pub(crate) fn profile(time: Duration) -> BoxFuture<'static, Result<Vec<u8>, String>> {
    Box::pin(async move {
        let start = || ProfilerGuardBuilder::default().frequency(HERTZ).blocklist(&SKIPPED).build();
        let guard = blocking(start).await?;
        sleep(time).await;
        blocking(move || Ok(guard.report().build()?.pprof()?.encode_to_vec())).await
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> pprof::Result<T> + Send + 'static,
) -> Result<T, String> {
    match spawn_blocking(work).await.map_err(|error| error.to_string())? {
        Err(pprof::Error::Running) => {
            Err("another profile of this process is being made; wait for it".into())
        }
        done => done.map_err(|error| error.to_string()),
    }
}
