//! The events of a revert, and its result.

use serde::Serialize;

/// The fate of a key or segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// It gets its content of that time.
    Restore,
    /// It did not exist at that time.
    Delete,
    /// A client has written it since the revert began.
    Keep,
}

/// Something that the operator learns while a revert runs. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// An earlier attempt with the same arguments is unfinished, and its times hold.
    Resumes {
        /// The time to which it goes back.
        at_micros: u64,
        /// Its start.
        begun_micros: u64,
    },
    /// An unfinished attempt of this start is given up.
    BeginsAnew(u64),
    /// Earlier writes have versions ahead of the clock. So the revert begins only at this time, which is above them.
    BeginsLater(u64),
    /// The store lacks some present values, and the revert waits for them.
    Waits,
    /// The history cannot tell if the time is in a period whose commits were given up.
    LossUnknown,
    /// The changes begin. A revert to this time undoes them.
    Changes(u64),
    /// A dry run has found a key to change.
    Value(Action, &'a [u8]),
    /// A segment was changed or kept, or would be.
    Segment(Action, &'a str),
}

/// Numbers of keys or segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    /// They got their content of that time.
    pub restored: u64,
    /// They did not exist at that time.
    pub deleted: u64,
    /// Includes those that an earlier attempt has restored.
    pub unchanged: u64,
    /// A client has written them since the revert began.
    pub kept: u64,
    /// Their values of that time have expired since.
    pub expired: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, action: Action) {
        *match action {
            Action::Restore => &mut self.restored,
            Action::Delete => &mut self.deleted,
            Action::Keep => &mut self.kept,
        } += 1;
    }
}

/// A segment that went back although clients had written it since the revert began.
#[derive(Debug, Clone)]
pub struct Overtaken {
    /// Its id.
    pub segment: String,
    /// Its history has these writes at this time.
    pub micros: u64,
}

/// The result of a revert or a dry run. Times are microseconds since the Unix epoch.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// The time that was asked for.
    pub at_micros: u64,
    /// The state has all writes up to this time.
    pub reached_micros: u64,
    /// A revert to this time undoes this one; `None` for a dry run.
    pub undo_micros: Option<u64>,
    /// True if it went on with an earlier attempt.
    pub is_resumed: bool,
    /// The keys.
    pub values: Counts,
    /// The segments.
    pub segments: Counts,
    /// See [`Overtaken`].
    pub overtaken: Vec<Overtaken>,
    /// The keys and segments that cannot go back, each with the reason. The revert stays unfinished then.
    pub failed: Vec<String>,
}
