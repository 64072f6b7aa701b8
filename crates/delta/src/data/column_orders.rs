//! Keeps the footer of a Parquet file readable by older libraries.
//!
//! The `parquet` crate declares the bounds of floats to be in IEEE 754 total order, which the format gained only
//! recently. A reader that predates it ignores those bounds, or rejects the whole footer because it does not know that
//! member of a Thrift union. The bounds are also valid in the order of their type, which every reader knows.

/// The footer's length and the magic number, after the byte that ends the footer.
const TRAILER_BYTES: usize = 9;
/// A column's order in Thrift's compact encoding: the id of an empty struct, its end, and the end of the union.
const TYPE_DEFINED_ORDER: [u8; 3] = [0x1C, 0, 0];
const TOTAL_ORDER: [u8; 3] = [0x2C, 0, 0];

/// Declares every column to have the order of its type. `end` is the end of a file, with at least its footer.
///
/// The list of orders is the last field of a footer. Its header never ends with a zero, which stops the search.
pub fn declare_type_defined_orders(end: &mut [u8]) {
    let length = end.len().saturating_sub(TRAILER_BYTES);
    for order in end[..length].rchunks_exact_mut(TYPE_DEFINED_ORDER.len()) {
        if *order != TYPE_DEFINED_ORDER && *order != TOTAL_ORDER {
            break;
        }
        order.copy_from_slice(&TYPE_DEFINED_ORDER);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, Int32Array, RecordBatch};
    use bytes::Bytes;
    use parquet::arrow::ArrowWriter;
    use parquet::basic::ColumnOrder;
    use parquet::file::metadata::ParquetMetaDataReader;

    use super::*;

    #[test]
    fn floats_get_the_order_of_their_type() {
        // A list of 15 elements or more has a longer header.
        for width in [1, 2, 14, 15, 28, 44, 300] {
            let columns = (0..width).map(|number| {
                let values: ArrayRef = match number % 2 {
                    0 => Arc::new(Float64Array::from(vec![1.5])),
                    _ => Arc::new(Int32Array::from(vec![1])),
                };
                (format!("c{number}"), values)
            });
            let rows = RecordBatch::try_from_iter(columns).unwrap();
            let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), None).unwrap();
            writer.write(&rows).unwrap();
            let mut file = writer.into_inner().unwrap();

            declare_type_defined_orders(&mut file);

            let footer = ParquetMetaDataReader::new().parse_and_finish(&Bytes::from(file));
            let footer = footer.unwrap();
            let orders = footer.file_metadata().column_orders().unwrap();
            assert_eq!(orders.len(), width);
            for order in orders {
                assert!(matches!(order, ColumnOrder::TYPE_DEFINED_ORDER(_)));
            }
        }
    }
}
