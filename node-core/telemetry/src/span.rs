//! Spans: the pieces of work for a traced request, with their times and their parents.
//!
//! ```text
//! let span = telemetry::child(Kind::Internal, "journal append");
//! telemetry::within(span, journal.append(entry)).await
//! ```
//! If the request is not traced, `child` only reads one thread-local and returns `None`, and the
//! future runs unchanged.
//!
//! Invariant: [`current`] returns a traced future's span only while that future is polled. So
//! futures polled inside it inherit the span, but separate tasks do not. If a future is dropped
//! before it completes, its span ends as given up.

use std::{
    borrow::Cow,
    cell::Cell,
    mem::take,
    pin::Pin,
    task::{Poll, ready},
};

use pin_project_lite::pin_project;

use crate::{Context, Parent, tracer, tracer::Tracer};

thread_local! {
    static CURRENT: Cell<Option<Context>> = const { Cell::new(None) };
}

/// Role of a span in the process that records it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Work inside this process.
    Internal,
    /// A request from another process.
    Server,
    /// A request to another process.
    Client,
}

/// Value of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// A text.
    Text(Cow<'static, str>),
    /// A number.
    Number(i64),
}

impl From<&'static str> for Value {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<u16> for Value {
    fn from(number: u16) -> Self {
        Self::Number(number.into())
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// See the module.
#[derive(Debug)]
pub struct Span {
    /// Trace and id of this span.
    pub context: Context,
    /// Id of the parent span, in this process or at the caller.
    pub parent: Option<u64>,
    /// Name of the work. There must be only few different names, so a name never contains a key.
    pub name: Cow<'static, str>,
    /// See [`Kind`].
    pub kind: Kind,
    /// Start time, in nanoseconds since the Unix epoch.
    pub begun_nanos: u64,
    /// End time, in the same unit.
    pub ended_nanos: u64,
    /// Attributes, with OpenTelemetry's names where these exist. They never contain values, keys or
    /// tokens.
    pub attributes: Vec<(&'static str, Value)>,
    /// The reason if the work failed.
    pub error: Option<Cow<'static, str>>,
}

/// A running span; recorded when it is dropped. It is on the heap, so that untraced requests
/// reserve no space for it.
#[derive(Debug)]
pub struct Active(Box<Inner>);

#[derive(Debug)]
struct Inner {
    span: Span,
    /// `None` if another process records the span.
    tracer: Option<&'static Tracer>,
    is_done: bool,
}

impl Active {
    fn begin(
        tracer: &'static Tracer,
        (trace, parent): (u128, Option<u64>),
        kind: Kind,
        name: Cow<'static, str>,
    ) -> Self {
        let context = Context { trace, span: tracer.new_span_id() };
        let mut active = Self::of_others(context);
        let begun_nanos = tracer.now_nanos();
        let Inner { span, .. } = &mut *active.0;
        (span.parent, span.kind, span.name, span.begun_nanos) = (parent, kind, name, begun_nanos);
        active.0.tracer = Some(tracer);
        active
    }

    fn of_others(context: Context) -> Self {
        let span = Span {
            context,
            parent: None,
            name: Cow::Borrowed(""),
            kind: Kind::Internal,
            begun_nanos: 0,
            ended_nanos: 0,
            attributes: Vec::new(),
            error: None,
        };
        Self(Box::new(Inner { span, tracer: None, is_done: false }))
    }

    /// Trace and id of this span.
    #[must_use]
    pub fn context(&self) -> Context {
        self.0.span.context
    }

    /// Adds an attribute.
    pub fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        self.0.span.attributes.push((name, value.into()));
    }

    /// Marks the work as failed.
    pub fn fail(&mut self, why: impl Into<Cow<'static, str>>) {
        self.0.span.error = Some(why.into());
    }

    /// Ends a span whose work was not a future.
    pub fn end(mut self) {
        self.0.is_done = true;
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let Some(tracer) = self.tracer else { return };
        if !self.is_done {
            self.span.attributes.push(("tako.given_up", "true".into()));
        }
        let ended_nanos = tracer.now_nanos().max(self.span.begun_nanos);
        let span = &mut self.span;
        tracer.record(Span {
            ended_nanos,
            name: take(&mut span.name),
            attributes: take(&mut span.attributes),
            error: span.error.take(),
            ..*span
        });
    }
}

/// The span of the code that runs now; `None` if its request is not traced.
#[must_use]
#[inline]
pub fn current() -> Option<Context> {
    CURRENT.get()
}

/// Begins a span below the current one.
#[must_use]
#[inline]
pub fn child(kind: Kind, name: &'static str) -> Option<Active> {
    // Kept this small, because it is inlined at every place that may have a span.
    current().and_then(|parent| below(parent, kind, name))
}

#[cold]
fn below(parent: Context, kind: Kind, name: &'static str) -> Option<Active> {
    let tracer = tracer()?;
    Some(Active::begin(tracer, (parent.trace, Some(parent.span)), kind, name.into()))
}

/// Begins a span for a call from another process that sent a `traceparent`. Without one, the span
/// is below the current one; this is the case if a process calls itself.
#[must_use]
pub fn received(traceparent: Option<&str>, name: &'static str) -> Option<Active> {
    let Some(text) = traceparent else { return child(Kind::Internal, name) };
    let parent = Parent::parse(text).filter(|parent| parent.sampled)?.context;
    let tracer = tracer()?;
    Some(Active::begin(tracer, (parent.trace, Some(parent.span)), Kind::Server, name.into()))
}

/// Begins the span of a client's request, if it is traced; `traceparent` comes from the client.
/// `name` is called only then, and if it returns `None`, there is no span.
pub fn entered(
    traceparent: Option<&str>,
    name: impl FnOnce() -> Option<Cow<'static, str>>,
) -> Option<Active> {
    let tracer = tracer()?;
    let parent = traceparent.and_then(Parent::parse);
    let trace = tracer.sample(parent)?;
    let parent = parent.map(|parent| parent.context.span);
    Some(Active::begin(tracer, (trace, parent), Kind::Server, name()?))
}

/// Runs a future as the work of a span.
#[inline]
pub fn within<F: Future>(span: Option<Active>, future: F) -> impl Future<Output = F::Output> {
    telling(span, future, |_, _| {})
}

/// Like [`within`]; `tell` adds information about the result to the span.
#[inline]
pub fn telling<F, T>(span: Option<Active>, future: F, tell: T) -> Within<F, T>
where
    F: Future,
    T: Fn(&mut Active, &F::Output),
{
    Within { span, tell, future }
}

/// Runs a future as part of a span that another library records, so that its calls belong to the
/// same trace. Useful for users of the client library that have their own spans.
pub fn under<F: Future>(traceparent: &str, future: F) -> impl Future<Output = F::Output> {
    let parent = Parent::parse(traceparent).filter(|parent| parent.sampled);
    resumed(parent.map(|parent| parent.context), future)
}

/// Runs a future as part of a span of another task, which took `context` from [`current`].
pub fn resumed<F: Future>(context: Option<Context>, future: F) -> impl Future<Output = F::Output> {
    within(context.map(Active::of_others), future)
}

pin_project! {
    /// See [`telling`].
    #[must_use = "futures do nothing unless polled"]
    pub struct Within<F, T> {
        // `None` after the end, and if the request is not traced.
        span: Option<Active>,
        tell: T,
        #[pin]
        future: F,
    }
}

impl<F, T> Future for Within<F, T>
where
    F: Future,
    T: Fn(&mut Active, &F::Output),
{
    type Output = F::Output;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let Some(span) = this.span else { return this.future.poll(cx) };
        let _entered = Entered::new(span.context());
        let output = ready!(this.future.poll(cx));
        if let Some(mut span) = this.span.take() {
            span.0.is_done = true;
            (this.tell)(&mut span, &output);
        }
        Poll::Ready(output)
    }
}

/// Makes a span the thread's current one until dropped.
struct Entered {
    before: Option<Context>,
}

impl Entered {
    fn new(context: Context) -> Self {
        Self { before: CURRENT.replace(Some(context)) }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.before);
    }
}
