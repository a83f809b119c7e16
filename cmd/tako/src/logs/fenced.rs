//! Hides SlateDB's errors about fenced writers.
//!
//! Each move hands snapshots over, and fences their former writers. That is no fault, and must raise no alarm. If a
//! step fails for this reason, the snapshotter logs a warning of its own.

use tracing::{Metadata, subscriber::Interest};
use tracing_log::NormalizeEvent as _;
use tracing_subscriber::{
    filter::LevelFilter,
    layer::{Context, Filter},
};

use super::Said;

/// Drops these events. It leaves levels to the filter beside it, so that disabled events still cost nothing.
pub(super) struct Hidden;

impl<S> Filter<S> for Hidden {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn callsite_enabled(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::always()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn event_enabled(&self, event: &tracing::Event<'_>, _: &Context<'_, S>) -> bool {
        let is_of_slatedb = |it: Metadata<'_>| it.target().starts_with("slatedb");
        if tracing::Level::WARN < *event.metadata().level()
            || !event.normalized_metadata().is_some_and(is_of_slatedb)
        {
            return true;
        }
        let mut said = Said::default();
        event.record(&mut said);
        !said.text.contains("error=Fenced")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tracing_log::log::{Level, Record};
    use tracing_subscriber::{Layer, filter::FilterExt as _, layer::SubscriberExt as _};

    use super::*;

    struct Texts(Arc<Mutex<Vec<String>>>);

    impl<S: tracing::Subscriber> Layer<S> for Texts {
        fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
            let mut said = Said::default();
            event.record(&mut said);
            self.0.lock().expect("nobody panics with it").push(said.text);
        }
    }

    #[test]
    fn only_what_slatedb_says_of_fenced_writers_is_hidden() {
        let texts = Arc::default();
        let kept = Texts(Arc::clone(&texts)).with_filter(LevelFilter::INFO.and(Hidden));
        let subscriber = tracing_subscriber::registry().with(kept);
        assert_eq!(tracing::Subscriber::max_level_hint(&subscriber), Some(LevelFilter::INFO));
        tracing::subscriber::with_default(subscriber, || {
            for (target, error) in [
                ("slatedb::dispatcher", "Fenced"),
                ("slatedb::dispatcher", "Io"),
                ("other", "Fenced"),
            ] {
                let mut record = Record::builder();
                let record = record.target(target).level(Level::Error);
                tracing_log::format_trace(
                    &record.args(format_args!("{target} [error={error}]")).build(),
                )
                .expect("logged");
            }
        });
        let texts = texts.lock().expect("nobody panics with it");
        assert_eq!(*texts, ["slatedb::dispatcher [error=Io]", "other [error=Fenced]"]);
    }
}
