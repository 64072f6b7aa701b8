//! Converts what each database's catalog shows into the facts that identify tables and columns.

use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_privacy::identity::{Description, Sighting, SourceColumn};
use tidegate_stream::source::Listing;
use {tidegate_mysql as mysql, tidegate_postgres as postgres};

pub(crate) fn describe_postgres_shape(shape: &postgres::Shape) -> Description {
    let columns = shape.numbered_columns();
    Description {
        source: shape.source(),
        oid: Some(shape.oid),
        has_heirs: shape.has_heirs,
        created: None,
        partitions: shape.partition_oids().collect(),
        columns: columns
            .map(|(number, name)| SourceColumn(name.to_owned(), number))
            .collect(),
    }
}

pub(crate) fn describe_postgres(table: &postgres::Table) -> Description {
    let mut description = describe_postgres_shape(&table.shape);
    let omitted = table.omitted_columns();
    description
        .columns
        .extend(omitted.map(|(number, name)| SourceColumn(name.to_owned(), number)));
    description.columns.sort_by_key(|column| column.1);
    description
}

pub(crate) fn describe_layout(layout: &Layout) -> Description {
    let fields = layout.source_fields().iter();
    Description {
        source: layout.source.clone(),
        columns: fields
            .map(|field| SourceColumn(field.name().clone(), 0))
            .collect(),
        ..Description::default()
    }
}

pub(crate) fn describe_mysql(table: &mysql::Table) -> Description {
    Description {
        created: table
            .created
            .filter(|_| !table.is_view)
            .map(|(_, time)| time),
        ..describe_layout(&table.shape.layout())
    }
}

pub(crate) fn sighting(
    database: u32,
    listing: &Listing,
    described: impl IntoIterator<Item = Description>,
) -> Sighting {
    let names = listing.names.iter();
    Sighting {
        database,
        listed: names
            .map(|name| (name.clone(), listing.ids.get(name).copied()))
            .collect(),
        described: described.into_iter().collect(),
    }
}

/// Identifies a database, because a restored dump gives the same OIDs to other tables.
pub(crate) async fn postgres_database(connection: &mut postgres::Connection) -> Result<u32> {
    let may_read = "SELECT oid, has_function_privilege(to_regprocedure('pg_catalog.pg_control_system()'), 'execute')::text \
        FROM pg_catalog.pg_database WHERE datname = current_database()";
    let mut cells = connection.query(may_read).await?.concat();
    if cells.pop().flatten().as_deref() == Some("true") {
        let rows = connection
            .query("SELECT system_identifier FROM pg_catalog.pg_control_system()")
            .await?;
        cells.extend(rows.concat());
    }
    let text = Vec::from_iter(cells.into_iter().flatten()).join("/");
    Ok(xxhash_rust::xxh3::xxh3_64(text.as_bytes()) as u32)
}
