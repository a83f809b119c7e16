//! The distance of two vectors, to the last bit as libSQL computes it on x86-64.
//!
//! Sums of floats keep their order, so each processor gives the same result. An index or a generated column may hold it.

use std::ops::{Add, Mul};

use multiversion::multiversion;
use rusqlite::Result;

use super::value::{Kind, Vector, doubles, floats};
use crate::schema::refusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Metric {
    /// For [`Kind::Bit`], the number of bits that differ.
    Cosine,
    L2,
}

impl Metric {
    pub(super) fn check_kind(self, kind: Kind) -> Result<()> {
        match (self, kind) {
            (Self::L2, Kind::Bit) => {
                Err(refusal("vector_distance: l2 distance is not supported for float1bit vectors"))
            }
            _ => Ok(()),
        }
    }

    /// The distance of two vectors of the same kind and dimensions. The cosine of a vector of zeros is NaN.
    pub(super) fn between(self, a: &Vector<'_>, b: &Vector<'_>) -> f32 {
        let narrow = || floats(&a.data).zip(floats(&b.data));
        let wide = || doubles(&a.data).zip(doubles(&b.data));
        match (a.kind, self) {
            (Kind::F32, Self::Cosine) => cosine(products(narrow())),
            (Kind::F64, Self::Cosine) => cosine(products(wide())),
            (Kind::F32, Self::L2) => {
                narrow().fold(0.0, |sum, (a, b)| sum + (a - b) * (a - b)).sqrt()
            }
            (Kind::F64, Self::L2) => {
                wide().fold(0.0, |sum, (a, b)| sum + (a - b) * (a - b)).sqrt() as f32
            }
            (Kind::Bit, _) => differing_bits(&a.data, &b.data) as f32,
            (Kind::F8, Self::Cosine) => cosine(quantized_products(a, b)),
            _ => self.between(&a.to(Kind::F32), &b.to(Kind::F32)),
        }
    }
}

/// The dot products a·b, a·a and b·b.
fn products<T: Copy + Default + Add<Output = T> + Mul<Output = T>>(
    pairs: impl Iterator<Item = (T, T)>,
) -> [T; 3] {
    pairs.fold([T::default(); 3], |[ab, aa, bb], (a, b)| [ab + a * b, aa + a * a, bb + b * b])
}

fn cosine<T: Into<f64> + Mul<Output = T>>([ab, aa, bb]: [T; 3]) -> f32 {
    (1.0 - ab.into() / (aa * bb).into().sqrt()) as f32
}

/// [`products`] for [`Kind::F8`], whose numbers are `scale * byte + shift`.
fn quantized_products(a: &Vector<'_>, b: &Vector<'_>) -> [f32; 3] {
    let count = a.dimensions as f32;
    let ((a, a_scale, a_shift), (b, b_scale, b_shift)) = (a.quantization(), b.quantization());
    let [ab, aa, bb, a, b] = byte_sums(a, b).map(|sum| sum as f32);
    let square = |scale: f32, shift: f32, squares: f32, sum: f32| {
        scale * scale * squares + 2.0 * scale * shift * sum + shift * shift * count
    };
    [
        a_scale * b_scale * ab
            + a_scale * b_shift * a
            + b_scale * a_shift * b
            + a_shift * b_shift * count,
        square(a_scale, a_shift, aa, a),
        square(b_scale, b_shift, bb, b),
    ]
}

#[multiversion(targets("x86_64+avx2"))]
fn byte_sums(a: &[u8], b: &[u8]) -> [u32; 5] {
    let mut sums = [0; 5];
    for (a, b) in a.iter().zip(b) {
        let (a, b) = (u32::from(*a), u32::from(*b));
        sums = [sums[0] + a * b, sums[1] + a * a, sums[2] + b * b, sums[3] + a, sums[4] + b];
    }
    sums
}

#[multiversion(targets("x86_64+avx2+popcnt"))]
fn differing_bits(a: &[u8], b: &[u8]) -> u32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks(), b.as_chunks());
    let words = a
        .iter()
        .zip(b)
        .map(|(a, b)| (u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b)).count_ones());
    words.sum::<u32>() + a_rest.iter().zip(b_rest).map(|(a, b)| (a ^ b).count_ones()).sum::<u32>()
}
