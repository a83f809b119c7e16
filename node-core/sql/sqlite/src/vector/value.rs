//! A vector as libSQL stores and writes it. All numbers are little-endian.
//!
//! | kind | blob |
//! |---|---|
//! | `F32` | the numbers. Only this kind has an even length |
//! | `F64`, `F16`, `B16` | the numbers, the kind's number |
//! | `Bit` | the bits, zeros up to an odd length, the count of unused bits with those of this byte, the kind's number |
//! | `F8` | a byte each, zeros up to a multiple of 4, scale and shift as `f32`, 0, the count of those zeros, the kind's number |

use std::borrow::Cow;

use rusqlite::{Result, types::ValueRef};

use crate::{raw::push_six_digits, schema::refusal};

pub(super) const DIMENSIONS_MAX: usize = 65_536;

/// The type of a vector's numbers, with libSQL's number for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    F32 = 1,
    F64 = 2,
    Bit = 3,
    F8 = 4,
    F16 = 5,
    B16 = 6,
}

impl Kind {
    pub(super) const ALL: [Self; 6] =
        [Self::F32, Self::F64, Self::Bit, Self::F8, Self::F16, Self::B16];

    pub(super) fn from_number(number: u8) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|kind| *kind as u8 == number);
        found.ok_or_else(|| {
            refusal(format!("vector: unexpected binary type: {number}; the blob is no vector"))
        })
    }

    /// The part that its names share, as in `vector32`, `F32_BLOB` and `FLOAT32`.
    pub(super) fn size(self) -> &'static str {
        ["32", "64", "1bit", "8", "16", "b16"][self as usize - 1]
    }

    fn bytes(self, dimensions: usize) -> usize {
        match self {
            Self::F32 => 4 * dimensions,
            Self::F64 => 8 * dimensions,
            Self::F16 | Self::B16 => 2 * dimensions,
            Self::Bit => dimensions.div_ceil(8),
            Self::F8 => dimensions.next_multiple_of(4) + 8,
        }
    }
}

/// A vector. Invariant: `data` has the length that its kind and dimensions need.
#[derive(Debug, Clone)]
pub(super) struct Vector<'a> {
    pub(super) kind: Kind,
    pub(super) dimensions: usize,
    pub(super) data: Cow<'a, [u8]>,
}

impl<'a> Vector<'a> {
    /// Reads a blob, or a text as [`Kind::F32`].
    pub(super) fn read(value: ValueRef<'a>) -> Result<Self> {
        let found = match value {
            ValueRef::Blob(blob) => return Self::from_blob(blob),
            ValueRef::Text(text) => return Self::from_text(text, Kind::F32),
            ValueRef::Null => "NULL",
            ValueRef::Integer(_) => "INTEGER",
            ValueRef::Real(_) => "FLOAT",
        };
        Err(refusal(format!("vector: unexpected value type: got {found}, expected TEXT or BLOB")))
    }

    fn from_blob(blob: &'a [u8]) -> Result<Self> {
        let (kind, body) = match blob.split_last() {
            Some((last, body)) if body.len().is_multiple_of(2) => (Kind::from_number(*last)?, body),
            _ => (Kind::F32, blob),
        };
        let (length, unused) = (body.len(), body.last().map_or(0, |it| usize::from(*it)));
        let dimensions = match kind {
            Kind::Bit => (8 * length).checked_sub(unused).filter(|_| 0 < length),
            Kind::F8 => length.checked_sub(10 + unused).filter(|it| kind.bytes(*it) + 2 == length),
            _ => Some(length / kind.bytes(1)).filter(|it| kind.bytes(*it) == length),
        };
        match dimensions {
            Some(dimensions @ ..=DIMENSIONS_MAX) => {
                Ok(Self { kind, dimensions, data: body[..kind.bytes(dimensions)].into() })
            }
            Some(_) => Err(too_long()),
            None => Err(refusal(format!(
                "vector: a blob of {} bytes is no vector{}",
                blob.len(),
                kind.size()
            ))),
        }
    }

    /// Reads a text such as `[1, 2.5]`.
    pub(super) fn from_text(text: &[u8], kind: Kind) -> Result<Vector<'static>> {
        let text =
            std::str::from_utf8(text).map_err(|_| refusal("vector: the text is not UTF-8"))?;
        let list = text
            .trim_ascii()
            .strip_prefix('[')
            .ok_or_else(|| refusal("vector: must start with '['"))?;
        let list = list
            .strip_suffix(']')
            .ok_or_else(|| refusal("vector: must end with ']'"))?
            .trim_ascii();
        let mut numbers = Vec::new();
        for (at, word) in
            list.split(',').filter(|_| !list.is_empty()).map(str::trim_ascii).enumerate()
        {
            if at == DIMENSIONS_MAX {
                return Err(too_long());
            }
            let number = word.parse().ok().filter(|it: &f64| it.is_finite());
            numbers.push(number.ok_or_else(|| {
                refusal(format!("vector: invalid float at position {at}: '{word:.40}'"))
            })?);
        }
        Ok(Self::from_numbers(&numbers, kind, kind))
    }

    /// Encodes numbers that were of the kind `from`.
    fn from_numbers(numbers: &[f64], from: Kind, kind: Kind) -> Vector<'static> {
        let narrow = numbers.iter().map(|it| *it as f32);
        let bits =
            |eight: &[f64]| eight.iter().rfold(0, |byte, it| byte << 1 | u8::from(0.0 < *it));
        let data: Vec<u8> = match kind {
            Kind::F32 => narrow.flat_map(f32::to_le_bytes).collect(),
            Kind::F64 => numbers.iter().flat_map(|it| it.to_le_bytes()).collect(),
            Kind::F16 => narrow.flat_map(|it| to_half(it).to_le_bytes()).collect(),
            Kind::B16 => {
                narrow.flat_map(|it| ((it.to_bits() >> 16) as u16).to_le_bytes()).collect()
            }
            Kind::Bit => numbers.chunks(8).map(bits).collect(),
            Kind::F8 => quantized(numbers, from),
        };
        Vector { kind, dimensions: numbers.len(), data: data.into() }
    }

    pub(super) fn numbers(&self) -> Vec<f64> {
        let pairs = self.data.as_chunks().0.iter().copied();
        match self.kind {
            Kind::F32 => floats(&self.data).map(f64::from).collect(),
            Kind::F64 => doubles(&self.data).collect(),
            Kind::F16 => pairs.map(|it| from_half(u16::from_le_bytes(it)).into()).collect(),
            Kind::B16 => pairs.map(|it| from_upper_half(it).into()).collect(),
            Kind::Bit => {
                let sign =
                    |at: usize| if self.data[at / 8] >> (at % 8) & 1 == 1 { 1.0 } else { -1.0 };
                (0..self.dimensions).map(sign).collect()
            }
            Kind::F8 => {
                let (bytes, scale, shift) = self.quantization();
                bytes.iter().map(|it| (scale * f32::from(*it) + shift).into()).collect()
            }
        }
    }

    /// The bytes, scale and shift of a vector of [`Kind::F8`].
    pub(super) fn quantization(&self) -> (&[u8], f32, f32) {
        let mut both = floats(&self.data[self.data.len() - 8..]);
        (
            &self.data[..self.dimensions],
            both.next().unwrap_or_default(),
            both.next().unwrap_or_default(),
        )
    }

    pub(super) fn to(&self, kind: Kind) -> Vector<'_> {
        match self.kind == kind {
            true => Vector { data: Cow::Borrowed(&self.data), ..*self },
            false => Self::from_numbers(&self.numbers(), self.kind, kind),
        }
    }

    /// Refuses NaN and infinity, which have no distance from anything.
    pub(super) fn check_finite(&self) -> Result<()> {
        let is_surely_finite = match self.kind {
            Kind::F32 => floats(&self.data).fold(true, |all, it| all & it.is_finite()),
            kind => kind == Kind::Bit,
        };
        if !is_surely_finite && let Some(at) = self.numbers().iter().position(|it| !it.is_finite())
        {
            let size = self.kind.size();
            return Err(refusal(format!(
                "vector: the number at position {at} is NaN, or too large for vector{size}"
            )));
        }
        Ok(())
    }

    pub(super) fn into_blob(self) -> Vec<u8> {
        let mut blob = self.data.into_owned();
        match self.kind {
            Kind::F32 => return blob,
            Kind::Bit => {
                blob.resize(blob.len() | 1, 0);
                blob.push((8 * (blob.len() + 1) - self.dimensions) as u8);
            }
            Kind::F8 => {
                blob.extend([0, (self.dimensions.next_multiple_of(4) - self.dimensions) as u8])
            }
            Kind::F64 | Kind::F16 | Kind::B16 => {}
        }
        blob.push(self.kind as u8);
        blob
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::from("[");
        for (at, number) in self.numbers().into_iter().enumerate() {
            text.extend((0 < at).then_some(','));
            push_six_digits(&mut text, number);
        }
        text + "]"
    }
}

fn too_long() -> rusqlite::Error {
    refusal(format!("vector: max size exceeded: a vector has at most {DIMENSIONS_MAX} numbers"))
}

#[inline]
pub(super) fn floats(data: &[u8]) -> impl Iterator<Item = f32> {
    data.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it))
}

pub(super) fn doubles(data: &[u8]) -> impl Iterator<Item = f64> {
    data.as_chunks().0.iter().map(|it| f64::from_le_bytes(*it))
}

/// Reads a bfloat16.
#[inline]
pub(super) fn from_upper_half(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// The data of [`Kind::F8`]: 256 levels from the least number to the greatest.
fn quantized(numbers: &[f64], from: Kind) -> Vec<u8> {
    let [shift, greatest] = [f64::min, f64::max]
        .map(|pick| numbers.iter().copied().reduce(pick).unwrap_or_default() as f32);
    let scale = (greatest - shift) / 255.0;
    let level = |number: &f64| match from {
        Kind::F64 => ((number - f64::from(shift)) / f64::from(scale)) as f32,
        _ => (*number as f32 - shift) / scale,
    };
    let mut data: Vec<u8> = numbers.iter().map(|it| (f64::from(level(it)) + 0.5) as u8).collect();
    data.resize(numbers.len().next_multiple_of(4), 0);
    data.extend([scale, shift].map(f32::to_le_bytes).as_flattened());
    data
}

/// 2 to the power of 112, the difference between the biases of the exponents of `f32` and of a half.
const HALF_BIAS: f32 = (1_u128 << 112) as f32;
const HALF_INFINITY: u16 = 0x7c00;

fn from_half(half: u16) -> f32 {
    let size = match half & 0x7fff {
        bits @ ..HALF_INFINITY => f32::from_bits(u32::from(bits) << 13) * HALF_BIAS,
        HALF_INFINITY => f32::INFINITY,
        _ => f32::NAN,
    };
    if half >> 15 == 1 { -size } else { size }
}

/// Rounds to a half. Unlike IEEE 754, libSQL cuts a subnormal one to 23 bits first, so no library gives its bytes.
fn to_half(number: f32) -> u16 {
    const LEAST_NORMAL: f32 = 1.0 / 16_384.0;
    let wide = match number.abs() {
        size @ ..LEAST_NORMAL => (size / LEAST_NORMAL / f32::EPSILON) as u32,
        size => (size / HALF_BIAS).to_bits(),
    };
    let rounded = (wide + 0xfff + (wide >> 13 & 1)) >> 13;
    u16::from(number.is_sign_negative()) << 15 | rounded.min(HALF_INFINITY.into()) as u16
}
