//! A short copy of a vector, from which vector instructions compute the least distance that it can have from a query.
//!
//! A sketch has each number as a bfloat16. Kinds that are shorter than that are their own sketch.
//!
//! Invariant: [`Query::least_distance`] is never above [`Metric::between`], whatever both have rounded.

use std::ops::Range;

use multiversion::multiversion;

use super::{
    distance::Metric,
    value::{Kind, Vector, floats, from_upper_half},
};

/// Greatest relative error of a bfloat16.
const ROUNDING: f32 = 1.0 / 256.0;
/// Lengths of vectors at which no sum overflows or vanishes. The distances of other vectors are always computed.
const SAFE_LENGTHS: Range<f32> = 1e-8..1e8;
/// Sums that run side by side. They fill four registers of AVX2.
const LANES: usize = 32;

#[derive(Debug)]
pub(super) struct Sketch {
    data: Box<[u8]>,
    /// The Euclidean length of the vector itself.
    length: f32,
}

impl Sketch {
    pub(super) fn of(vector: &Vector<'_>) -> Self {
        if matches!(vector.kind, Kind::Bit | Kind::F8) {
            return Self { data: vector.data.as_ref().into(), length: 0.0 };
        }
        let data = vector.to(Kind::F32).data;
        Self { data: upper_halves(&data).into(), length: length_of(&data) }
    }

    pub(super) fn bytes(&self) -> usize {
        self.data.len()
    }
}

/// The vector whose neighbours are searched.
pub(super) struct Query<'a> {
    vector: Vector<'a>,
    metric: Metric,
    numbers: Vec<f32>,
    length: f32,
    /// Greatest relative error of all sums, in a sketch and in the distance together.
    error: f32,
}

impl<'a> Query<'a> {
    pub(super) fn new(vector: Vector<'a>, metric: Metric) -> Self {
        let data = vector.to(Kind::F32).data;
        let (numbers, length) = (floats(&data).collect(), length_of(&data));
        let error = (4 * vector.dimensions + 64) as f32 * f32::EPSILON;
        Self { vector, metric, numbers, length, error }
    }

    /// The distance by which a row is ranked. One that has none comes last.
    pub(super) fn distance(&self, vector: &Vector<'_>) -> f32 {
        self.metric.between(vector, &self.vector).min(f32::INFINITY)
    }

    pub(super) fn least_distance(&self, Sketch { data, length }: &Sketch) -> f32 {
        if matches!(self.vector.kind, Kind::Bit | Kind::F8) {
            return self.distance(&Vector { data: data.as_ref().into(), ..self.vector });
        }
        if !SAFE_LENGTHS.contains(length) || !SAFE_LENGTHS.contains(&self.length) {
            return f32::NEG_INFINITY;
        }
        // The sketch is at most `ROUNDING * length` away from its vector.
        match self.metric {
            Metric::Cosine => {
                1.0 - dot(data, &self.numbers) / (length * self.length) - ROUNDING - self.error
            }
            Metric::L2 => {
                gap(data, &self.numbers) - ROUNDING * length - self.error * (length + self.length)
            }
        }
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn upper_halves(data: &[u8]) -> Vec<u8> {
    let mut halves = vec![[0; 2]; data.len() / 4];
    for (half, number) in halves.iter_mut().zip(floats(data)) {
        *half = ((number.to_bits().wrapping_add(0x8000) >> 16) as u16).to_le_bytes();
    }
    halves.into_flattened()
}

#[multiversion(targets("x86_64+avx2"))]
fn length_of(data: &[u8]) -> f32 {
    let numbers = data.as_chunks().0;
    sum(numbers, numbers, |a, b| f32::from_le_bytes(a) * f32::from_le_bytes(b)).sqrt()
}

#[multiversion(targets("x86_64+avx2"))]
fn dot(sketch: &[u8], query: &[f32]) -> f32 {
    sum(sketch.as_chunks().0, query, |a, b| from_upper_half(a) * b)
}

/// The Euclidean distance.
#[multiversion(targets("x86_64+avx2"))]
fn gap(sketch: &[u8], query: &[f32]) -> f32 {
    sum(sketch.as_chunks().0, query, |a, b| (from_upper_half(a) - b).powi(2)).sqrt()
}

/// Adds a term for each pair, in an order that the compiler vectorizes. It is inlined to get its caller's instructions.
#[inline(always)]
fn sum<A: Copy, B: Copy>(a: &[A], b: &[B], term: impl Fn(A, B) -> f32) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    sums.iter().sum::<f32>() + a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b)).sum::<f32>()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn no_vector_is_nearer_than_its_sketch_says(
            pairs in prop_oneof![vec((-1.0..1.0, -1.0..1.0), 1..3), vec((-1.0..1.0, -1.0..1.0), 1..100)],
            scale in select(vec![1.0_f64, 1.0, 1e-30, 1e-7, 1e4, 1e7, 1e15]),
            spread in select(vec![0.0_f64, 1e-6, 1e-3, 1.0, 1e5]),
            kind in select(Kind::ALL.to_vec()),
            metric in select(vec![Metric::Cosine, Metric::L2]),
        ) {
            let [a, b] = [0.0, spread].map(|spread| {
                let numbers: Vec<f64> = pairs.iter().map(|(a, b): &(f64, f64)| scale * (a + spread * b)).collect();
                Vector::from_text(format!("{numbers:?}").as_bytes(), kind).expect("a vector")
            });
            let query = Query::new(b, metric);
            let (least, distance) = (query.least_distance(&Sketch::of(&a)), query.distance(&a));
            prop_assert!(least <= distance, "{} > {}", least, distance);
            if scale == 1.0 && spread == 1.0 {
                prop_assert!(distance - least < 0.1, "{} rules too little out at {}", least, distance);
            }
        }
    }
}
