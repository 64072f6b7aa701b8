//! What Flight SQL's `GetSqlInfo` and `GetXdbcTypeInfo` report. JDBC fails on any entry that is missing.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use arrow_flight::error::Result;
use arrow_flight::sql::metadata::{SqlInfoDataBuilder, XdbcTypeInfo, XdbcTypeInfoDataBuilder};
use arrow_flight::sql::{
    Nullable, Searchable, SqlInfo, SqlNullOrdering, SqlSupportedCaseSensitivity,
    SqlSupportedTransaction, XdbcDataType,
};

const TEXTS: [(SqlInfo, &str); 9] = [
    (SqlInfo::FlightSqlServerName, "Tidegate"),
    (SqlInfo::FlightSqlServerVersion, env!("CARGO_PKG_VERSION")),
    (SqlInfo::FlightSqlServerArrowVersion, arrow::ARROW_VERSION),
    (SqlInfo::SqlIdentifierQuoteChar, "`"),
    (SqlInfo::SqlSearchStringEscape, "\\"),
    (SqlInfo::SqlExtraNameCharacters, ""),
    (SqlInfo::SqlSchemaTerm, "schema"),
    (SqlInfo::SqlProcedureTerm, "procedure"),
    (SqlInfo::SqlCatalogTerm, "catalog"),
];

const TRUE: [SqlInfo; 14] = [
    SqlInfo::FlightSqlServerSql,
    SqlInfo::SqlDdlCatalog,
    SqlInfo::SqlDdlSchema,
    SqlInfo::SqlDdlTable,
    SqlInfo::SqlSupportsColumnAliasing,
    SqlInfo::SqlNullPlusNullIsNull,
    SqlInfo::SqlSupportsTableCorrelationNames,
    SqlInfo::SqlSupportsExpressionsInOrderBy,
    SqlInfo::SqlSupportsOrderByUnrelated,
    SqlInfo::SqlSupportsLikeEscapeClause,
    SqlInfo::SqlSupportsNonNullableColumns,
    SqlInfo::SqlCatalogAtStart,
    SqlInfo::SqlCorrelatedSubqueriesSupported,
    SqlInfo::SqlBatchUpdatesSupported,
];

const FALSE: [SqlInfo; 17] = [
    SqlInfo::FlightSqlServerReadOnly,
    SqlInfo::FlightSqlServerSubstrait,
    SqlInfo::FlightSqlServerCancel,
    SqlInfo::FlightSqlServerBulkIngestion,
    SqlInfo::SqlAllTablesAreSelectable,
    SqlInfo::SqlSupportsDifferentTableCorrelationNames,
    SqlInfo::SqlSupportsIntegrityEnhancementFacility,
    SqlInfo::SqlSelectForUpdateSupported,
    SqlInfo::SqlStoredProceduresSupported,
    SqlInfo::SqlMaxRowSizeIncludesBlobs,
    SqlInfo::SqlTransactionsSupported,
    SqlInfo::SqlDataDefinitionCausesTransactionCommit,
    SqlInfo::SqlDataDefinitionsInTransactionsIgnored,
    SqlInfo::SqlSavepointsSupported,
    SqlInfo::SqlNamedParametersSupported,
    SqlInfo::SqlLocatorsUpdateCopy,
    SqlInfo::SqlStoredFunctionsUsingCallSyntaxSupported,
];

const CASE_INSENSITIVE: i32 = SqlSupportedCaseSensitivity::SqlCaseSensitivityCaseInsensitive as i32;

/// Enumerations, and masks with a bit for each value of one.
const NUMBERS: [(SqlInfo, i32); 19] = [
    (
        SqlInfo::FlightSqlServerTransaction,
        SqlSupportedTransaction::None as i32,
    ),
    (SqlInfo::SqlIdentifierCase, CASE_INSENSITIVE),
    (SqlInfo::SqlQuotedIdentifierCase, CASE_INSENSITIVE),
    (
        SqlInfo::SqlNullOrdering,
        SqlNullOrdering::SqlNullsSortedLow as i32,
    ),
    // By columns that are not selected, too.
    (SqlInfo::SqlSupportedGroupBy, 0b11),
    // The minimum grammar, and the entry level.
    (SqlInfo::SqlSupportedGrammar, 0b1),
    (SqlInfo::SqlAnsi92SupportedLevel, 0b1),
    // Limited and full.
    (SqlInfo::SqlOuterJoinsSupportLevel, 0b110),
    (SqlInfo::SqlSchemasSupportedActions, 0),
    (SqlInfo::SqlCatalogsSupportedActions, 0),
    (SqlInfo::SqlSupportedPositionedCommands, 0),
    // In comparisons, EXISTS and IN.
    (SqlInfo::SqlSupportedSubqueries, 0b111),
    // UNION and UNION ALL.
    (SqlInfo::SqlSupportedUnions, 0b11),
    (SqlInfo::SqlSupportedTransactionsIsolationLevels, 0b1),
    // Forward only, and read only.
    (SqlInfo::SqlSupportedResultSetTypes, 0b10),
    (SqlInfo::SqlSupportedConcurrenciesForResultSetUnspecified, 0),
    (
        SqlInfo::SqlSupportedConcurrenciesForResultSetForwardOnly,
        0b10,
    ),
    (
        SqlInfo::SqlSupportedConcurrenciesForResultSetScrollSensitive,
        0,
    ),
    (
        SqlInfo::SqlSupportedConcurrenciesForResultSetScrollInsensitive,
        0,
    ),
];

pub(super) fn sql_info(wanted: Vec<u32>) -> Result<RecordBatch> {
    let mut info = SqlInfoDataBuilder::new();
    TEXTS
        .into_iter()
        .for_each(|(key, text)| info.append(key, text));
    TRUE.into_iter().for_each(|key| info.append(key, true));
    FALSE.into_iter().for_each(|key| info.append(key, false));
    NUMBERS
        .into_iter()
        .for_each(|(key, number)| info.append(key, number));
    // No extra keywords, and no functions or conversions in JDBC's escape syntax.
    for key in SqlInfo::SqlKeywords as u32..=SqlInfo::SqlDatetimeFunctions as u32 {
        info.append(key, Vec::<String>::new());
    }
    info.append(
        SqlInfo::SqlSupportsConvert,
        BTreeMap::<i32, Vec<i32>>::new(),
    );
    // None. JDBC reads this one as a long.
    info.append(SqlInfo::SqlDefaultTransactionIsolation, 0_i64);
    // Zero means that there is no fixed limit.
    let limits = SqlInfo::SqlMaxBinaryLiteralLength as u32..=SqlInfo::SqlMaxUsernameLength as u32;
    for key in limits.filter(|key| *key != SqlInfo::SqlMaxRowSizeIncludesBlobs as u32) {
        info.append(key, 0_i64);
    }
    info.build()?.record_batch(wanted)
}

/// The name, type, precision and literal prefix of each scalar type.
const TYPES: [(&str, XdbcDataType, Option<i32>, Option<&str>); 13] = [
    ("BOOLEAN", XdbcDataType::XdbcBit, Some(1), None),
    ("TINYINT", XdbcDataType::XdbcTinyint, Some(3), None),
    ("SMALLINT", XdbcDataType::XdbcSmallint, Some(5), None),
    ("INT", XdbcDataType::XdbcInteger, Some(10), None),
    ("BIGINT", XdbcDataType::XdbcBigint, Some(19), None),
    ("FLOAT", XdbcDataType::XdbcReal, Some(7), None),
    ("DOUBLE", XdbcDataType::XdbcDouble, Some(15), None),
    ("DECIMAL", XdbcDataType::XdbcDecimal, Some(38), None),
    ("STRING", XdbcDataType::XdbcVarchar, None, Some("'")),
    ("BINARY", XdbcDataType::XdbcVarbinary, None, Some("X'")),
    ("DATE", XdbcDataType::XdbcDate, Some(10), Some("DATE '")),
    (
        "TIMESTAMP",
        XdbcDataType::XdbcTimestamp,
        Some(26),
        Some("TIMESTAMP '"),
    ),
    (
        "TIMESTAMP_NTZ",
        XdbcDataType::XdbcTimestamp,
        Some(26),
        Some("TIMESTAMP_NTZ '"),
    ),
];

pub(super) fn type_info(wanted: Option<i32>) -> Result<RecordBatch> {
    let mut info = XdbcTypeInfoDataBuilder::new();
    for (name, data_type, column_size, prefix) in TYPES {
        let is_decimal = data_type == XdbcDataType::XdbcDecimal;
        info.append(XdbcTypeInfo {
            type_name: name.to_owned(),
            data_type,
            sql_data_type: data_type,
            column_size,
            literal_prefix: prefix.map(str::to_owned),
            literal_suffix: prefix.map(|_| "'".to_owned()),
            create_params: is_decimal.then(|| vec!["precision".to_owned(), "scale".to_owned()]),
            maximum_scale: is_decimal.then_some(38),
            nullable: Nullable::NullabilityNullable,
            case_sensitive: data_type == XdbcDataType::XdbcVarchar,
            searchable: Searchable::Full,
            ..XdbcTypeInfo::default()
        });
    }
    info.build()?.record_batch(wanted)
}
