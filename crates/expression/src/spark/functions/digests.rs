//! Checksums and hashes.

use arrow::datatypes::DataType;
use bigdecimal::num_bigint::BigInt;
use datafusion_spark::function::hash;
use md5::{Digest, Md5};
use twox_hash::XxHash64;

use super::encodings::hex;
use super::{Definition, library, nullable, strict};
use crate::spark::kernel::Row;
use crate::spark::types::MONTHS;
use crate::spark::value::Value;

const SEED: u32 = 42;

pub(super) const FUNCTIONS: &[Definition] = &[
    strict("md5(binary) string", |a| {
        Ok(hex(&Md5::digest(a[0].bytes()))?.into())
    }),
    library("sha1|sha(binary) string", hash::sha1),
    library("sha2(binary, int) string", hash::sha2),
    library("crc32(binary) bigint", hash::crc32),
    nullable("xxhash64(any, any...) bigint", |a| {
        let hash = hash_row(a, SEED.into(), |bytes, seed| XxHash64::oneshot(seed, bytes));
        Ok((hash as i64).into())
    }),
    nullable("hash(any, any...) int", |a| {
        Ok((hash_row(a, SEED, murmur3) as i32).into())
    }),
];

/// A hash function of some bytes and a seed.
type Hasher<H> = fn(&[u8], H) -> H;

fn hash_row<H: Copy>(row: &Row, seed: H, hasher: Hasher<H>) -> H {
    let values = row.iter().zip(&row.types);
    values.fold(seed, |seed, (value, data_type)| {
        hash_value(value, data_type, seed, hasher)
    })
}

/// Hashes the bytes of Spark's internal representation. Each part's hash is the seed of the next.
fn hash_value<H: Copy>(value: &Value, data_type: &DataType, seed: H, hasher: Hasher<H>) -> H {
    let int = |number: i32| hasher(&number.to_le_bytes(), seed);
    let long = |number: i64| hasher(&number.to_le_bytes(), seed);
    match (value, data_type) {
        (Value::Null, _) => seed,
        (Value::Bool(flag), _) => int((*flag).into()),
        // Adding zero turns -0.0 into 0.0.
        (Value::Float(number), _) => int(if number.is_nan() {
            f32::NAN
        } else {
            number + 0.0
        }
        .to_bits() as i32),
        (Value::Double(number), _) => long(
            if number.is_nan() {
                f64::NAN
            } else {
                number + 0.0
            }
            .to_bits() as i64,
        ),
        (Value::Decimal(unscaled, _), DataType::Decimal128(..=18, _)) => long(*unscaled as i64),
        (Value::Decimal(unscaled, _), _) => {
            hasher(&BigInt::from(*unscaled).to_signed_bytes_be(), seed)
        }
        (Value::Text(_) | Value::Bytes(_), _) => hasher(value.bytes(), seed),
        (Value::Interval(months, _), _) if *data_type == MONTHS => int(*months),
        (Value::Timestamp(_) | Value::Interval(..), _) | (_, DataType::Int64) => long(value.int()),
        (Value::List(items), DataType::List(item)) => items.iter().fold(seed, |seed, value| {
            hash_value(value, item.data_type(), seed, hasher)
        }),
        (Value::Struct(items), DataType::Struct(fields)) => {
            items.iter().zip(fields).fold(seed, |seed, (value, field)| {
                hash_value(value, field.data_type(), seed, hasher)
            })
        }
        _ => int(value.int() as i32),
    }
}

/// 32-bit MurmurHash3, except that Spark mixes in each trailing byte as a signed word of its own.
fn murmur3(bytes: &[u8], seed: u32) -> u32 {
    let (words, tail) = bytes.as_chunks::<4>();
    let words = words.iter().map(|word| u32::from_le_bytes(*word));
    let mut hash = words
        .chain(tail.iter().map(|byte| *byte as i8 as u32))
        .fold(seed, |hash, word| {
            let word = word
                .wrapping_mul(0xcc9e_2d51)
                .rotate_left(15)
                .wrapping_mul(0x1b87_3593);
            (hash ^ word)
                .rotate_left(13)
                .wrapping_mul(5)
                .wrapping_add(0xe654_6b64)
        });
    hash ^= bytes.len() as u32;
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    hash ^ (hash >> 16)
}
