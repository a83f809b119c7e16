//! Finds a time to offer in place of one that lies in a gap of the history, and words the refusal.

use tako_segments::format_time;

/// An accepted time near the start of a gap, or else before the gaps that precede it. `gap_at` gives the start of the gap
/// for a time that is refused. That start is more than `late_micros` before the time.
///
/// # Errors
/// An error of `gap_at`, if no time near it is accepted.
pub(crate) async fn time_before_gaps<E, F: Future<Output = Result<Option<u64>, E>>>(
    mut start_micros: u64,
    late_micros: u64,
    gap_at: impl Fn(u64) -> F,
) -> Result<u64, E> {
    while let Some(earlier) = gap_at(start_micros).await.transpose() {
        // A gap starts a little before the last step that precedes it. The state of that moment lacks the step, and so may
        // be refused, or lie before the history, although a later one does not.
        for later_micros in [start_micros + late_micros, start_micros + late_micros / 2] {
            if gap_at(later_micros).await?.is_none() {
                return Ok(later_micros);
            }
        }
        start_micros = earlier?;
    }
    Ok(start_micros)
}

/// The message for a time in a gap, with both ways to go on.
pub(crate) fn refusal(at_micros: u64, start_micros: u64, offered_micros: Option<u64>) -> String {
    let (at, start) = (format_time(at_micros), format_time(start_micros));
    if start_micros == 0 {
        return format!(
            "the store has no state of {at} that is known to be complete: it has lost all of a partition's earlier \
             snapshots. Either give a time after that loss was accepted. Or keep your time and add --accept-gap: the \
             result lacks all keys and databases of that partition"
        );
    }
    let offer = match offered_micros {
        Some(micros) if micros < start_micros => format!(
            "Another gap lies just before this one, so give --at {}, which also leaves out all writes in between",
            format_time(micros)
        ),
        Some(micros) => {
            format!("Either give --at {}, near the start of the gap", format_time(micros))
        }
        None => "Either try an earlier time".to_owned(),
    };
    format!(
        "the store has no state of {at} that is known to be complete: the history has a gap from {start} on, as after \
         an outage, a move, the replacement of a node or an accepted loss. {offer}. Or keep your time and add \
         --accept-gap: the result has every write up to the gap, but keys and databases that were written in the gap \
         may get older contents or be missing"
    )
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::{refusal, time_before_gaps};

    /// The offer for a gap from 100 on. Each gap has its start and its end, and its first 25 microseconds are accepted.
    async fn offered(gaps: &[(u64, u64)]) -> Result<u64, ()> {
        time_before_gaps(100, 25, |at| {
            let around = gaps.iter().filter(|gap| gap.0 + 25 < at && at < gap.1);
            ready(Ok(around.map(|gap| gap.0).min()))
        })
        .await
    }

    #[tokio::test]
    async fn the_offered_time_is_accepted_and_near_the_gap() {
        assert_eq!(offered(&[(100, 200)]).await, Ok(100));
        assert_eq!(offered(&[(100, 200), (18, 104)]).await, Ok(125));
        assert_eq!(offered(&[(100, 200), (18, 109), (97, 126)]).await, Ok(112));
        assert_eq!(offered(&[(100, 200), (18, 130)]).await, Ok(18));
        assert_eq!(offered(&[(100, 200), (60, 130), (5, 90)]).await, Ok(5));
        assert_eq!(time_before_gaps(100, 25, |_| ready(Err(()))).await, Err(()));
        let begins_at_104 = |at| ready(if at < 104 { Err(()) } else { Ok(None) });
        assert_eq!(time_before_gaps(100, 25, begins_at_104).await, Ok(125));
    }

    #[test]
    fn a_refusal_explains_an_offer_before_its_gap() {
        assert!(refusal(150, 100, Some(18)).contains("Another gap"));
        assert!(!refusal(150, 100, Some(100)).contains("Another gap"));
        assert!(!refusal(150, 100, None).contains("give --at"));
    }
}
