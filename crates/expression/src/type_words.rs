//! Arrow's type names in DataFusion's messages, as SQL spells them.

/// Replaces the words of a message that name Arrow types.
#[must_use]
pub fn with_sql_types(message: &str) -> String {
    let is_boundary = |c: char| !c.is_alphanumeric() && c != '_';
    let parts = message.split_inclusive(is_boundary).flat_map(|part| {
        let (word, boundary) = part.split_at(part.trim_end_matches(is_boundary).len());
        [sql_name(word), boundary]
    });
    parts.collect()
}

fn sql_name(word: &str) -> &str {
    match word {
        "Utf8" | "LargeUtf8" | "Utf8View" => "string",
        "LargeBinary" | "BinaryView" | "FixedSizeBinary" => "binary",
        "Int8" => "tinyint",
        "Int16" | "UInt8" => "smallint",
        "Int32" | "UInt16" => "int",
        "Int64" | "UInt32" | "UInt64" => "bigint",
        "Float32" => "float",
        "Float64" => "double",
        "Decimal128" | "Decimal256" => "decimal",
        "Date32" | "Date64" => "date",
        other => other,
    }
}
