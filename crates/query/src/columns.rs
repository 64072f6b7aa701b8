//! Columns chosen by name.

use arrow::datatypes::Schema;
use tidegate_change::{Code, Error, Result};

/// The positions of named columns: by exact name, else without regard to case where one column matches.
pub(crate) fn positions(schema: &Schema, names: &[String]) -> Result<Vec<usize>> {
    let mut positions = Vec::with_capacity(names.len());
    for name in names {
        let position = position(schema, name)?;
        if positions.contains(&position) {
            let message = format!("column {name} is selected twice");
            return Err(Error::new(Code::InvalidArgument, message));
        }
        positions.push(position);
    }
    Ok(positions)
}

fn position(schema: &Schema, name: &str) -> Result<usize> {
    let fields = schema.fields();
    if let Some(position) = fields.iter().position(|field| field.name() == name) {
        return Ok(position);
    }
    let lower = name.to_lowercase();
    let mut alike = fields
        .iter()
        .enumerate()
        .filter(|(_, field)| field.name().to_lowercase() == lower);
    if let (Some((position, _)), None) = (alike.next(), alike.next()) {
        return Ok(position);
    }
    let error = Error::new(
        Code::UnknownColumn,
        format!("column {name} is not in the table"),
    );
    let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
    let error = error.with_hint(format!("the columns are {}", names.join(", ")));
    Err(error.suggesting(name, names))
}
