//! Decides which settings a session accepts. Pure.
//!
//! A setting that can change rows either works, or accepts only the values that describe what Tidegate does anyway.
//! Every other name is a script's parameter, or tunes Spark's execution. The names and defaults are those of Spark 4.2's
//! `SQLConf`, Delta 4.4's `DeltaSQLConf`, and the configuration parameters of Databricks SQL.

use tidegate_change::Result;

use super::settings::{
    CHECKS_RETENTION, DEFAULT_FEED, DEFAULT_ROW_TRACKING, EVOLVES_SCHEMA, HASHES, MIXED_FLOWS,
    OVERWRITE_MODE, READ_CONSISTENCY, REPLACES_TABLES, RESCUES_DATA, SCHEDULES, SUBSTITUTES,
    TIME_ZONE, unquoted,
};
use crate::error::{invalid, unsupported};
use crate::names::{ANSI, DOUBLE_QUOTES, FILE_RULES};

type SettingValues = &'static [&'static str];

const BOOLEAN: SettingValues = &["true", "false"];
const TRUE: SettingValues = &["true"];
const FALSE: SettingValues = &["false"];
const CORRECTED: SettingValues = &["CORRECTED"];
const NO_VALUE: SettingValues = &[];
const UTC: SettingValues = &["UTC", "Etc/UTC", "GMT", "Etc/GMT", "Z", "+00:00"];

const OWN_PREFIX: &str = "tidegate.";
const TABLE_DEFAULTS: &str = "spark.databricks.delta.properties.defaults.";

/// The short names that Databricks SQL gives to Spark's settings.
const ALIASES: [(&str, &str); 4] = [
    ("ansi_mode", ANSI),
    ("collation", "spark.sql.session.collation.default"),
    (
        "legacy_time_parser_policy",
        "spark.sql.legacy.timeParserPolicy",
    ),
    ("timezone", TIME_ZONE),
];

/// The settings that take effect, with their valid values.
const WORKING: [(&str, SettingValues); 14] = [
    (ANSI, BOOLEAN),
    (CHECKS_RETENTION, BOOLEAN),
    (DEFAULT_FEED, BOOLEAN),
    (DEFAULT_ROW_TRACKING, BOOLEAN),
    (DOUBLE_QUOTES, BOOLEAN),
    (EVOLVES_SCHEMA, BOOLEAN),
    (OVERWRITE_MODE, &["static", "dynamic"]),
    (SUBSTITUTES, BOOLEAN),
    (FILE_RULES, &["spark", "tidegate", "warn"]),
    (HASHES, BOOLEAN),
    (READ_CONSISTENCY, &["table", "transaction", "current"]),
    (REPLACES_TABLES, BOOLEAN),
    (RESCUES_DATA, BOOLEAN),
    (SCHEDULES, BOOLEAN),
];

/// The settings below `spark.sql.` that can change rows, with the values that describe what Tidegate does.
const FIXED_IN_SPARK: &[(&str, SettingValues)] = &[
    ("ansi.relationPrecedence", FALSE),
    ("binaryOutputStyle", NO_VALUE),
    ("caseSensitive", FALSE),
    ("charAsVarchar", TRUE),
    ("chunkBase64String.enabled", TRUE),
    ("columnNameOfCorruptRecord", &["_corrupt_record"]),
    ("csv.parser.columnPruning.enabled", TRUE),
    ("decimalOperations.allowPrecisionLoss", TRUE),
    ("defaultCatalog", &["tidegate", "spark_catalog"]),
    ("defaultColumn.useNullsForMissingDefaultValues", TRUE),
    ("files.ignoreCorruptFiles", FALSE),
    ("files.ignoreInvalidPartitionPaths", FALSE),
    ("files.ignoreMissingFiles", FALSE),
    ("function.concatBinaryAsString", FALSE),
    ("function.eltOutputAsString", FALSE),
    ("groupByAliases", TRUE),
    ("groupByOrdinal", TRUE),
    ("icu.caseMappings.enabled", TRUE),
    ("json.enableExactStringParsing", TRUE),
    ("json.enablePartialResults", TRUE),
    ("jsonGenerator.ignoreNullFields", TRUE),
    ("lateralColumnAlias.enableImplicitResolution", TRUE),
    ("legacy.charVarcharAsString", TRUE),
    ("legacy.ctePrecedencePolicy", CORRECTED),
    ("legacy.followThreeValuedLogicInArrayExists", TRUE),
    ("legacy.histogramNumericPropagateInputType", TRUE),
    ("legacy.literal.pickMinimumPrecision", TRUE),
    ("legacy.noCharPaddingInPredicate", TRUE),
    ("legacy.sizeOfNull", TRUE),
    ("legacy.timeParserPolicy", CORRECTED),
    ("legacy.viewSchemaBindingMode", TRUE),
    ("legacy.viewSchemaCompensation", TRUE),
    ("mapKeyDedupPolicy", &["EXCEPTION"]),
    (
        "optimizer.decorrelateExistsSubqueryLegacyIncorrectCountHandling.enabled",
        FALSE,
    ),
    (
        "optimizer.decorrelateSubqueryLegacyIncorrectCountHandling.enabled",
        FALSE,
    ),
    ("orderByOrdinal", TRUE),
    ("parquet.binaryAsString", FALSE),
    ("parquet.fieldId.read.enabled", FALSE),
    ("parquet.inferTimestampNTZ.enabled", TRUE),
    ("parquet.int96AsTimestamp", TRUE),
    ("parquet.int96TimestampConversion", FALSE),
    ("parquet.mergeSchema", TRUE),
    ("parser.escapedStringLiterals", FALSE),
    ("parser.quotedRegexColumnNames", FALSE),
    ("path.enabled", FALSE),
    ("preserveCharVarcharTypeInfo", FALSE),
    ("readSideCharPadding", FALSE),
    ("retainGroupColumns", TRUE),
    ("session.collation.default", &["UTF8_BINARY"]),
    ("session.timeZone", UTC),
    ("sources.partitionColumnTypeInference.enabled", FALSE),
    ("storeAssignmentPolicy", &["ANSI"]),
    ("timestampType", &["TIMESTAMP_LTZ"]),
    ("variant.allowDuplicateKeys", FALSE),
];

/// The same for the settings below `spark.databricks.`.
const FIXED_IN_DELTA: &[(&str, SettingValues)] = &[
    ("delta.changeDataFeed.timestampOutOfRange.enabled", FALSE),
    ("delta.constraints.allowUnenforcedNotNull.enabled", FALSE),
    ("delta.convertEmptyToNullForStringPartitionCol", TRUE),
    ("delta.dynamicPartitionOverwrite.enabled", TRUE),
    ("delta.insert.preserveNullSourceStructs", TRUE),
    ("delta.merge.preserveNullSourceStructs", TRUE),
    ("delta.merge.preserveNullSourceStructs.updateStar", TRUE),
    ("delta.properties.defaults.appendOnly", FALSE),
    (
        "delta.properties.defaults.deletedFileRetentionDuration",
        NO_VALUE,
    ),
    ("delta.properties.defaults.enableChangeDataCapture", FALSE),
    ("delta.properties.defaults.enableExpiredLogCleanup", TRUE),
    ("delta.properties.defaults.enableIcebergCompatV1", FALSE),
    ("delta.properties.defaults.enableIcebergCompatV2", FALSE),
    ("delta.properties.defaults.enableIcebergCompatV3", FALSE),
    ("delta.properties.defaults.enableTypeWidening", FALSE),
    ("delta.properties.defaults.logRetentionDuration", NO_VALUE),
    (
        "delta.properties.defaults.universalFormat.enabledFormats",
        NO_VALUE,
    ),
    ("delta.replaceWhere.constraintCheck.enabled", TRUE),
    ("delta.replaceWhere.dataColumns.enabled", TRUE),
    ("delta.resolveMergeUpdateStructsByName.enabled", TRUE),
    ("delta.typeWidening.allowAutomaticWidening", &["ALWAYS"]),
    ("delta.updateAndMergeCastingFollowsAnsiEnabledFlag", FALSE),
    ("delta.write.txnAppId", NO_VALUE),
    ("delta.write.txnVersion", NO_VALUE),
    ("sql.initial.catalog.name", &["tidegate"]),
    ("sql.rescuedDataColumn.filePath.enabled", TRUE),
];

/// The settings below `spark.sql.legacy.` that cannot change rows. All others restore an older result unless they are off.
const HARMLESS_LEGACY: [&str; 7] = [
    "allowCreatingManagedTableUsingNonemptyLocation",
    "allowNonEmptyLocationInCTAS",
    "allowUntypedScalaUDF",
    "createHiveTableByDefault",
    "execution.pandas.groupedMap.assignColumnsByName",
    "replaceDatabricksSparkAvro.enabled",
    "setCommandRejectsSparkCoreConfs",
];

/// The name under which a session stores a setting. A working setting can be written in any case.
pub(crate) fn canonical_name(key: &str) -> String {
    let alias = ALIASES
        .iter()
        .find(|(short, _)| short.eq_ignore_ascii_case(key));
    let key = alias.map_or(key, |(_, name)| name);
    if let Some(table) = after_prefix(key, MIXED_FLOWS) {
        return format!("{MIXED_FLOWS}{}", table.to_ascii_lowercase());
    }
    let mut names = WORKING.iter().map(|(name, _)| *name);
    let working = names.find(|name| name.eq_ignore_ascii_case(key));
    working.unwrap_or(key).to_owned()
}

/// Fails unless the session would do what the setting asks for.
pub(crate) fn check(key: &str, value: &str) -> Result<()> {
    let name = canonical_name(key);
    let is_among = |values: SettingValues| {
        let mut values = values.iter();
        values.any(|known| known.eq_ignore_ascii_case(unquoted(value)))
    };

    match (valid_values(&name), fixed_values(&name)) {
        (Some(values @ [others @ .., last]), _) if !is_among(values) => {
            let others = others.join(", ");
            Err(invalid(format!(
                "expected {key} = {others} or {last}, found {value}"
            )))
        }
        (None, Some(values)) if !is_among(values) => {
            let error = unsupported(&format!("the setting {key} = {value}"));
            Err(error.with_hint(remedy(key, &name, values)))
        }
        (None, None) if after_prefix(&name, OWN_PREFIX).is_some() => {
            let names = WORKING.iter().map(|(name, _)| *name);
            let names = Vec::from_iter(names.filter(|name| name.starts_with(OWN_PREFIX)));
            let hint = format!("Tidegate's settings are {}", names.join(", "));
            Err(invalid(format!("unknown setting {key}")).with_hint(hint))
        }
        _ => Ok(()),
    }
}

/// A warning if the setting only tunes Spark or Databricks.
pub(crate) fn tuning_warning(key: &str) -> Option<String> {
    let name = canonical_name(key);
    let is_setting = name.starts_with("spark.") || name.starts_with("pipelines.");
    (is_setting && valid_values(&name).is_none() && fixed_values(&name).is_none())
        .then(|| format!("warning: the setting {key} has no effect"))
}

fn valid_values(name: &str) -> Option<SettingValues> {
    find_values(&WORKING, name).or_else(|| name.starts_with(MIXED_FLOWS).then_some(BOOLEAN))
}

fn fixed_values(name: &str) -> Option<SettingValues> {
    if let Some(name) = after_prefix(name, "spark.databricks.") {
        return find_values(FIXED_IN_DELTA, name);
    }
    let name = after_prefix(name, "spark.sql.")?;

    // Readers undo the calendar that a file was written with, so only the mode of reading changes rows.
    if let Some((_, direction)) = name.to_ascii_lowercase().split_once("rebasemodein") {
        return (direction == "read").then_some(CORRECTED);
    }
    find_values(FIXED_IN_SPARK, name).or_else(|| {
        let legacy = after_prefix(name, "legacy.")?;
        let mut harmless = HARMLESS_LEGACY.iter();
        (!harmless.any(|known| known.eq_ignore_ascii_case(legacy))).then_some(FALSE)
    })
}

fn remedy(key: &str, name: &str, values: SettingValues) -> String {
    let remedy = match (after_prefix(name, TABLE_DEFAULTS), values.first()) {
        (Some(property), _) => format!("give each table the property delta.{property} instead"),
        (None, _) if values == UTC => {
            "remove it, and convert with from_utc_timestamp; the time zone is always UTC".to_owned()
        }
        (None, Some(value)) => format!("remove it; the value is always {value}"),
        (None, None) => "remove it".to_owned(),
    };
    if key.contains('.') {
        remedy
    } else {
        format!("{remedy}; if it is a parameter of your script, rename it")
    }
}

fn find_values(settings: &[(&str, SettingValues)], name: &str) -> Option<SettingValues> {
    let mut settings = settings.iter();
    let found = settings.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, values)| *values)
}

fn after_prefix<'a>(name: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = name.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}
