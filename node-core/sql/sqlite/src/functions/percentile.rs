//! `median` and the percentiles, which the `sqlite3` program has by a compile option (see `math.rs`).

use std::{
    ffi::CStr,
    sync::atomic::{AtomicUsize, Ordering},
};

use rusqlite::{
    Connection, Result,
    functions::{Aggregate, Context, FunctionFlags, WindowAggregate},
    types::ValueRef,
};

use super::{failed, math::real};

/// Most numbers that these functions hold at once in one process. They are not in SQLite's heap.
const NUMBERS_MAX: usize = 4_000_000;
static NUMBERS: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy)]
struct Percentile {
    /// The second argument that means the greatest number; `None` for the median.
    whole: Option<f64>,
    /// True if the result is one of the numbers, and never between two.
    is_discrete: bool,
}

const FUNCTIONS: [(&CStr, Percentile); 4] = [
    (c"median", Percentile { whole: None, is_discrete: false }),
    (c"percentile", Percentile { whole: Some(100.0), is_discrete: false }),
    (c"percentile_cont", Percentile { whole: Some(1.0), is_discrete: false }),
    (c"percentile_disc", Percentile { whole: Some(1.0), is_discrete: true }),
];

/// Adds the functions to a connection.
pub(super) fn add(connection: &Connection) -> Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    FUNCTIONS.into_iter().try_for_each(|(name, function)| {
        let arguments = if function.whole.is_some() { 2 } else { 1 };
        connection.create_window_function(name, arguments, flags, function)
    })
}

/// The numbers of one group or window.
struct Group {
    fraction: f64,
    numbers: Vec<f64>,
    /// A window is sorted once, and then stays so.
    is_sorted: bool,
}

impl Group {
    fn sort(&mut self) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.numbers.sort_unstable_by(f64::total_cmp);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        NUMBERS.fetch_sub(self.numbers.len(), Ordering::Relaxed);
    }
}

impl Percentile {
    fn fraction(self, context: &Context<'_>) -> Result<f64> {
        let Some(whole) = self.whole else { return Ok(0.5) };
        let fraction = real(context, 1).map(|it| it / whole).filter(|it| (0.0..=1.0).contains(it));
        fraction.ok_or_else(|| failed(format!("the percentile is not between 0 and {whole}")))
    }
}

/// The first argument; `None` for NULL.
fn number(context: &Context<'_>) -> Result<Option<f64>> {
    match context.get_raw(0) {
        ValueRef::Null => Ok(None),
        ValueRef::Integer(x) => Ok(Some(x as f64)),
        ValueRef::Real(x) if x.is_finite() => Ok(Some(x)),
        _ => Err(failed("median and percentiles take only finite numbers")),
    }
}

impl Aggregate<Group, Option<f64>> for Percentile {
    fn init(&self, context: &mut Context<'_>) -> Result<Group> {
        Ok(Group { fraction: self.fraction(context)?, numbers: Vec::new(), is_sorted: false })
    }

    fn step(&self, context: &mut Context<'_>, group: &mut Group) -> Result<()> {
        if 0.001 < (self.fraction(context)? - group.fraction).abs() {
            return Err(failed("the percentile is not the same for all rows"));
        }
        let Some(x) = number(context)? else { return Ok(()) };
        let at = match group.is_sorted {
            true => group.numbers.partition_point(|it| *it <= x),
            false => group.numbers.len(),
        };
        group.numbers.insert(at, x);
        if NUMBERS_MAX <= NUMBERS.fetch_add(1, Ordering::Relaxed) {
            return Err(failed(format!(
                "median and percentiles take {NUMBERS_MAX} numbers at most"
            )));
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, mut group: Option<Group>) -> Result<Option<f64>> {
        self.value(group.as_mut())
    }
}

impl WindowAggregate<Group, Option<f64>> for Percentile {
    fn value(&self, group: Option<&mut Group>) -> Result<Option<f64>> {
        let Some(group) = group.filter(|group| !group.numbers.is_empty()) else { return Ok(None) };
        group.sort();
        let place = group.fraction * (group.numbers.len() - 1) as f64;
        let (below, rest) = (group.numbers[place as usize], place.fract());
        Ok(Some(match group.numbers.get(place as usize + 1) {
            Some(above) if !self.is_discrete && 0.0 < rest => (1.0 - rest) * below + rest * above,
            _ => below,
        }))
    }

    fn inverse(&self, context: &mut Context<'_>, group: &mut Group) -> Result<()> {
        let Some(x) = number(context)? else { return Ok(()) };
        group.sort();
        let at = group.numbers.partition_point(|it| *it < x);
        if group.numbers.get(at) == Some(&x) {
            group.numbers.remove(at);
            NUMBERS.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
