//! The bounds of strings or binaries in a column chunk, truncated so that long values do not inflate the footer.

use parquet::data_type::ByteArray;
use parquet::file::statistics::ValueStatistics;

use super::byte_value::ByteValue;

pub(super) struct ByteBounds {
    bytes_max: usize,
    is_text: bool,
    /// The least and the greatest value, cut one byte after `bytes_max` to show that they are longer.
    extremes: Option<(Vec<u8>, Vec<u8>)>,
}

impl ByteBounds {
    pub(super) fn new(bytes_max: usize, is_text: bool) -> Self {
        Self {
            bytes_max,
            is_text,
            extremes: None,
        }
    }

    pub(super) fn add<'a>(&mut self, mut values: impl Iterator<Item = ByteValue<'a>>) {
        let Some(mut least) = values.next() else {
            return;
        };
        let mut greatest = least;
        // Unlike a loop over `next`, this inlines the caller's adapters.
        values.for_each(|value| {
            if greatest.is_below(value) {
                greatest = value;
            } else if value.is_below(least) {
                least = value;
            }
        });
        let [least, greatest] = [least, greatest]
            .map(|value| value.bytes.get(..=self.bytes_max).unwrap_or(value.bytes));
        let known = self
            .extremes
            .get_or_insert_with(|| (least.to_vec(), greatest.to_vec()));
        if least < known.0.as_slice() {
            known.0 = least.to_vec();
        }
        if greatest > known.1.as_slice() {
            known.1 = greatest.to_vec();
        }
    }

    pub(super) fn statistics(&self, nulls: u64) -> ValueStatistics<ByteArray> {
        let Some((least, greatest)) = &self.extremes else {
            return ValueStatistics::new(None, None, None, Some(nulls), false);
        };
        let upper = self.upper_bound(greatest).map(ByteArray::from);
        let has_bounds = upper.is_some();
        let lower = has_bounds.then(|| ByteArray::from(self.truncated(least).to_vec()));
        ValueStatistics::new(lower, upper, None, Some(nulls), false)
            .with_min_is_exact(has_bounds && least.len() <= self.bytes_max)
            .with_max_is_exact(has_bounds && greatest.len() <= self.bytes_max)
    }

    /// Text stays valid UTF-8.
    fn truncated<'a>(&self, value: &'a [u8]) -> &'a [u8] {
        let prefix = value.get(..self.bytes_max).unwrap_or(value);
        match std::str::from_utf8(prefix) {
            Err(error) if self.is_text => &prefix[..error.valid_up_to()],
            _ => prefix,
        }
    }

    /// Increments the last character or byte of a truncated value that has a successor. None if there is none.
    fn upper_bound(&self, value: &[u8]) -> Option<Vec<u8>> {
        if value.len() <= self.bytes_max {
            return Some(value.to_vec());
        }
        let prefix = self.truncated(value);
        if !self.is_text {
            let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
            let mut bound = prefix[..=last].to_vec();
            bound[last] += 1;
            return Some(bound);
        }
        let text = std::str::from_utf8(prefix).ok()?;
        text.char_indices().rev().find_map(|(start, last)| {
            let next = char::from_u32(u32::from(last) + 1)?;
            Some(format!("{}{next}", &text[..start]).into_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statistics(values: &[&[u8]], is_text: bool) -> ValueStatistics<ByteArray> {
        let mut bounds = ByteBounds::new(4, is_text);
        for pair in values.chunks(2) {
            bounds.add(pair.iter().map(|value| ByteValue::new(value)));
        }
        bounds.statistics(0)
    }

    #[test]
    fn truncated_text_bounds_enclose_the_value() {
        for (value, lower, upper) in [
            ("abcd", "abcd", "abcd"),
            ("abcde", "abcd", "abce"),
            ("abcé", "abc", "abd"),
            ("ééé", "éé", "éê"),
            ("a\u{d7ff}z", "a\u{d7ff}", "b"),
        ] {
            let found = statistics(&[value.as_bytes()], true);
            assert_eq!(found.min_bytes_opt(), Some(lower.as_bytes()));
            assert_eq!(found.max_bytes_opt(), Some(upper.as_bytes()));
            assert_eq!(found.min_is_exact(), value == lower);
            assert_eq!(found.max_is_exact(), value == upper);
        }
    }

    #[test]
    fn binaries_compare_as_unsigned_bytes() {
        let found = statistics(&[&[1, 0], &[1], &[200, 255, 255, 255, 7]], false);
        assert_eq!(found.min_bytes_opt(), Some(&[1_u8][..]));
        assert_eq!(found.max_bytes_opt(), Some(&[201_u8][..]));
    }

    #[test]
    fn a_prefix_without_a_successor_has_no_bounds() {
        for found in [
            statistics(&[&[255; 5]], false),
            statistics(&["\u{10ffff}a".as_bytes()], true),
        ] {
            assert!(found.min_opt().is_none() && found.max_opt().is_none());
        }
    }
}
