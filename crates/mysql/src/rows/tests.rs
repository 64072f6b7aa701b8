//! Tests of the decoders of values. `tests/e2e/mysql` compares every type with the server.

use super::charset::Charset;
use super::stored::{Stored, decimal};
use super::table_map::TableMap;
use super::{copy, json};
use crate::catalog::shape::Kind;
use crate::samples::Dice;
use crate::wire::Fields;

/// `{"a": [1, "b"]}`
const DOCUMENT: &[u8] =
    b"\0\x01\0\x18\0\x0b\0\x01\0\x02\x0c\0a\x02\0\x0c\0\x05\x01\0\x0c\x0a\0\x01b";

fn random(dice: &mut Dice) -> Vec<u8> {
    let byte = |dice: &mut Dice| [0, 1, 3, 0x80, 0xff, dice.below(256) as u8][dice.below(6)];
    (0..dice.below(40)).map(|_| byte(dice)).collect()
}

#[test]
fn decimals_print_as_on_the_server() {
    let positive = [0x81, 0x0d, 0xfb, 0x38, 0xd2, 0x04, 0xd2];
    assert_eq!(decimal(&positive, 14, 4).unwrap(), "1234567890.1234");
    assert_eq!(
        decimal(&positive.map(|byte| !byte), 14, 4).unwrap(),
        "-1234567890.1234"
    );
    assert_eq!(decimal(&[0x80, 0, 5], 5, 2).unwrap(), "0.05");
    assert!(decimal(&[0x80, 0, 100], 5, 2).is_err());
}

#[test]
fn a_json_double_between_two_last_digits_takes_the_even_one() {
    let document = [&[11][..], &(813_244_781_949_473.0_f64 + 0.25).to_le_bytes()].concat();
    assert_eq!(json::print(&document).unwrap(), b"813244781949473.2");
}

#[test]
fn malformed_json_is_an_error() {
    assert_eq!(json::print(DOCUMENT).unwrap(), br#"{"a": [1, "b"]}"#);
    assert!((1..DOCUMENT.len()).all(|length| json::print(&DOCUMENT[..length]).is_err()));
    // An array whose two elements are itself.
    assert!(json::print(b"\x02\x02\0\x0a\0\x02\0\0\x02\0\0").is_err());
    let fails = |seed: &u64| {
        let mut document = DOCUMENT.to_vec();
        Dice(*seed).corrupt(&mut document);
        json::print(&document).is_err()
    };
    assert!((0..3_000).filter(fails).count() > 1_500);
}

#[test]
fn random_bytes_give_a_value_or_an_error_for_every_type() {
    let types = [
        (
            8,
            Kind::Integer {
                bytes: 8,
                is_unsigned: true,
            },
        ),
        (13, Kind::Year),
        (4, Kind::Float),
        (
            246,
            Kind::Decimal {
                precision: 65,
                scale: 1,
            },
        ),
        (16, Kind::Boolean),
        (10, Kind::Date),
        (17, Kind::Timestamp),
        (18, Kind::Datetime),
        (19, Kind::Time { digits: 3 }),
        (245, Kind::Json),
        (254, Kind::Labels),
        (252, Kind::Text),
    ];
    let mut outcomes = [0, 0];
    for seed in 0..30_000 {
        let mut dice = Dice(seed);
        let (code, kind) = types[dice.below(types.len())];
        let first = if code == 254 {
            247 + dice.below(2)
        } else {
            dice.below(7)
        };
        let map = TableMap::parse(Fields(&[1, code, 2, first as u8, 1, 0]));
        let (bytes, stored) = (
            random(&mut dice),
            map.map_or(Stored::Year, |mut own| own.columns.remove(0)),
        );
        let logged = stored.fits(kind).then(|| {
            let taken = stored.take(&mut Fields(&bytes))?;
            stored.decode(taken, kind, &Charset::Utf8).map(drop)
        });
        let copied = copy::decode(
            &bytes,
            &[([1, 5, 8, 10, 11, 12, 246, 252][dice.below(8)], kind)],
        )
        .map(drop);
        for outcome in logged.into_iter().chain([copied]) {
            outcomes[usize::from(outcome.is_ok())] += 1;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 5_000), "{outcomes:?}");
}
