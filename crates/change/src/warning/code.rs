//! The warning codes. Their comments are the text of `docs/reference/warnings.md`.

crate::codes::documented_codes! {
    /// Stable names of warnings, as printed in `warning[CODE]` and stored in the Delta log.
    #[non_exhaustive]
    WarningCode:

    /// No record belonged to this table. Check `source.table`. It is not kept if the batch had only heartbeats,
    /// tombstones or ignored events.
    AllFiltered = "ALL_FILTERED";
    /// Every event was older than the table. That is expected for a replay; otherwise check the sequence. It is kept
    /// only for tables with `sequence_by`.
    AllLate = "ALL_LATE";
    /// The names of an export's files suggest several exports or a missing `scope_by`, or it has only a `_SUCCESS` file.
    AmbiguousExport = "AMBIGUOUS_EXPORT";
    /// A DMS file without operations was read as a full load.
    AssumedFullLoad = "ASSUMED_FULL_LOAD";
    /// Events are older than the deduplication horizon.
    BeyondDedupHorizon = "BEYOND_DEDUP_HORIZON";
    /// A MySQL server has a binlog filter, which can hide a `TRUNCATE`, so a mirror can keep deleted rows. Remove the
    /// filter, or run such statements with the table's database as the default.
    BinlogFiltered = "BINLOG_FILTERED";
    /// A foreign key changes rows of a MySQL table without logging them, and the mirror cannot find those rows or the
    /// account cannot see the key. It ends when the whole table has been compared, or is copied without that foreign key.
    CascadeNotLogged = "CASCADE_NOT_LOGGED";
    /// A file has changed since it was applied, and the table cannot replace its earlier rows. It stops the table. To skip
    /// the file, move it out of the source. To apply it, delete those rows and accept this.
    ChangedFile = "CHANGED_FILE";
    /// A column was renamed or dropped, following the source's DDL. Update specs and queries. It also reports equal
    /// consecutive SCD 2 versions after a drop or merge, and an inferred integer that became a double.
    ColumnChanged = "COLUMN_CHANGED";
    /// A data file from an earlier release has both a Parquet column index and a deletion vector, so Trino can return
    /// deleted rows until compaction has rewritten it. Run `tidegate optimize TABLE`, then acknowledge the warning.
    ColumnIndex = "COLUMN_INDEX";
    /// A mirror of SCD type 0 or with `mode: insert_only` updates no row, so a column that changed its type or has a
    /// computed default is NULL in the existing rows. To start again from the source's current rows, drop the table.
    ColumnNotFilled = "COLUMN_NOT_FILLED";
    /// The dump of a resync lacks a column, whose stored values were kept.
    ColumnNotResynced = "COLUMN_NOT_RESYNCED";
    /// The source gave a column's name to another column, so rows would keep the earlier values.
    /// It stops the table. Accept it, and snapshot the source table again with `source.on_resnapshot: sync`.
    ColumnReused = "COLUMN_REUSED";
    /// The first column of a CSV file has values but no name, or an undeclared Parquet column has a type that Delta lacks.
    /// That stops the table. It is only a warning if a Delta source has a `void` column, or a mirror leaves out a
    /// generated column of PostgreSQL.
    ColumnSkipped = "COLUMN_SKIPPED";
    /// A new field has the position of a missing column, or almost its name. It stops the table until you rename the
    /// column, map the field with `source.columns`, or add it as another column.
    ColumnSplit = "COLUMN_SPLIT";
    /// A mirror leaves out a new column, because the pipeline file hides a name that no source column has, and a migration
    /// may have renamed that. Hide the column, or allow it, which copies the table again.
    ColumnWithheld = "COLUMN_WITHHELD";
    /// The table was behind a compacted topic for longer than `delete.retention.ms`, so deleted rows may remain. It
    /// [stops](../kafka.md#gaps-and-resets) a table with a key, unless Tidegate lacks `DescribeConfigs` and only assumes
    /// compaction.
    CompactedDeletes = "COMPACTED_DELETES";
    /// An SCD 2 table reads a compacted topic, so versions are missing or end too early.
    CompactedHistory = "COMPACTED_HISTORY";
    /// Release 0.8 kept loading files after a `COPY INTO` statement had ended, and the upgrade has ended that. Run the
    /// statement on a schedule, or create the flow that the warning names. Neither loads a file twice.
    CopyFlowEnded = "COPY_FLOW_ENDED";
    /// A pipeline commits so often to a large table that deletion vectors and the Delta log are expensive to store. Set
    /// `trigger.max_interval`, which ends the warning. To keep the latency and accept the cost, set it to
    /// `trigger.interval`.
    CostlyCommits = "COSTLY_COMMITS";
    /// The source renamed, dropped or filled a column, and the table did not follow. Run the command in the message.
    DdlNotApplied = "DDL_NOT_APPLIED";
    /// `scale` read a column as base64, but all its values look like decimal text.
    DecimalText = "DECIMAL_TEXT";
    /// At their current growth, the tables of a local lake will fill its disk before their retention ends. The warning
    /// cannot be acknowledged, and ends with its cause.
    DiskFilling = "DISK_FILLING";
    /// A MongoDB document moved to another shard, and its delete came last, which removes it from the table. Load a new
    /// table with `source.shard_key`.
    DocumentMoved = "DOCUMENT_MOVED";
    /// Events have values for a column that was dropped. Add it again, or set `schema_evolution: none`.
    DroppedColumn = "DROPPED_COLUMN";
    /// A Delta source has several rows of one key, and its mirror keeps the one written last.
    DuplicateSourceKey = "DUPLICATE_SOURCE_KEY";
    /// An empty string in a partition column was stored as NULL, as in Delta for Spark. A key, a `NOT NULL` column and a
    /// materialized view refuse it instead.
    EmptyPartitionValue = "EMPTY_PARTITION_VALUE";
    /// The source still sends rows of erased keys, which were dropped. Delete them there.
    ErasedKeyInSource = "ERASED_KEY_IN_SOURCE";
    /// An erased key got a newer event, and is a new record. Erase it with `--block` to drop such events.
    ErasedKeyReturned = "ERASED_KEY_RETURNED";
    /// An erasure did not reach something that may belong to the erased rows. The message says what, and how to remove
    /// it. In a receipt, it makes the erasure fail unless you pass `--allow-remains`.
    ErasureIncomplete = "ERASURE_INCOMPLETE";
    /// An erasure found no copy of the erased rows in some place, but cannot rule one out. It still succeeds. The message
    /// names the place.
    ErasureUnverified = "ERASURE_UNVERIFIED";
    /// Some or all of what an erasure selects is in no version of the table. Check the keys or the condition.
    ErasureUnmatched = "ERASURE_UNMATCHED";
    /// A partial update set only some of the columns that an expectation reads, so its row was stored untested. Send
    /// whole rows, or write one rule for each column.
    ExpectationSkipped = "EXPECTATION_SKIPPED";
    /// Rows that violate an expectation were kept.
    ExpectationViolated = "EXPECTATION_VIOLATED";
    /// A restore, replacement or alter wrote no change files despite `change_data_feed: true`, so delta-rs can
    /// [misread that version](../table-format.md#change-feed). Reload the consumers that use it, if you have any.
    FeedNotPortable = "FEED_NOT_PORTABLE";
    /// `apply` would skip a file, but a statement has deleted all its rows. It stops the table. Load the file again with
    /// `--force`, or accept that its rows stay deleted. For a staging table, accept it with `--always`.
    FileRowsDeleted = "FILE_ROWS_DELETED";
    /// DMS files were skipped because their directory is another table's. Check `source.table`, or use a pipeline.
    FilesSkipped = "FILES_SKIPPED";
    /// Input repeats records that an earlier release applied under its name, or that came without a path, and they were
    /// appended again. Or the table has rows of that name without checksums, so records are compared one by one.
    FileNameReused = "FILE_NAME_REUSED";
    /// Earlier versions, rejects or row ids of the table may hold values of hidden columns, or digests of them. Run
    /// `tidegate table hide TABLE` to remove them.
    HiddenValuesStored = "HIDDEN_VALUES_STORED";
    /// A column is masked or excluded because it or its table had another name in the source. The pipeline file does
    /// not list it.
    HidingFollowed = "HIDING_FOLLOWED";
    /// An SCD 2 mirror was copied again or compared, so versions from that time may be missing or inexact.
    HistoryGap = "HISTORY_GAP";
    /// The table went from `iceberg_version: 3` back to 2. Iceberg has no downgrade, so its readers get a new table
    /// without the earlier snapshots.
    IcebergReplaced = "ICEBERG_REPLACED";
    /// A full export has lacked a part or its `_SUCCESS` file for ten minutes, which stops the table. Complete or remove
    /// the export.
    IncompleteExport = "INCOMPLETE_EXPORT";
    /// A topic's first records had expired before the pipeline read it. Snapshot the source table again. It
    /// [stops](../kafka.md#gaps-and-resets) an empty table with a key, unless the pipeline sets `start`.
    IncompleteHistory = "INCOMPLETE_HISTORY";
    /// A mirror's [filter](../mirrors.md#filters) may select other rows than the database would, because neither
    /// Tidegate nor the database can compare the named column by its type and collation. Rewrite that condition as a
    /// plain comparison.
    InexactFilter = "INEXACT_FILTER";
    /// SQL's `DROP` removed a table or view that other views or flows read. Create it again, or drop them too.
    InputDropped = "INPUT_DROPPED";
    /// The insert of a key change arrived before the old key's delete, so its unchanged values may be NULL or stale.
    /// It clears by itself when the delete arrives. If it stays, check that every partition or file is read.
    KeyChangePending = "KEY_CHANGE_PENDING";
    /// The source's primary key has a new column that `keys` lacks, so rows would overwrite each other. It stops the
    /// table. Load a table with the new key from a new snapshot.
    KeyExtended = "KEY_EXTENDED";
    /// A mirror's role may not use the schema of a key's type, which slows down copies and verification. Earlier
    /// releases could skip rows of such a table. Run the `GRANT` in the message, and `tidegate pipeline verify`.
    KeyIndexUnusable = "KEY_INDEX_UNUSABLE";
    /// `keys` is not the source's replica identity, or the table lacks a DMS before-image column.
    KeyNotIdentity = "KEY_NOT_IDENTITY";
    /// A full export was skipped, because it arrived, changed or was still incomplete after a later one had arrived. To
    /// apply it, give it a later version.
    LateExport = "LATE_EXPORT";
    /// A full export arrived or changed after a later one, so an SCD type 2 table would lack its row versions. It stops the
    /// table. Load the table again from all exports, or accept that the export is skipped.
    LateHistory = "LATE_HISTORY";
    /// Spark wrote timestamps before 1900 in its legacy calendar and an unknown or non-UTC time zone, so they may be
    /// off by minutes or a day. It stops the table. Rewrite the files in `CORRECTED` mode.
    LegacyCalendar = "LEGACY_CALENDAR";
    /// With Spark's file rules, a header, record or value did not fit the columns, so values are NULL, dropped or in
    /// another column. Correct the schema or the options, or add `rescuedDataColumn`.
    MalformedRecords = "MALFORMED_RECORDS";
    /// A commit wrote small files to many partitions. A table with `cluster_by` instead lets readers skip files without
    /// that cost. Each table gets this warning only once.
    ManyPartitions = "MANY_PARTITIONS";
    /// `mask` names a column that the table does not have. Check its spelling. The table stops instead if the mask is
    /// only its own, or if a stored column has almost that name.
    MaskUnused = "MASK_UNUSED";
    /// A mirror was asked to resume, but only commands run it. Store it on a node to start it there.
    MirrorNotStored = "MIRROR_NOT_STORED";
    /// A Maxwell, Canal or MongoDB change arrived after a later-dated change of its key, in a file or in another
    /// partition. Use binlog positions, or read the topic itself. Or changes were resent or late around lone tombstones;
    /// snapshot the table again.
    Misordered = "MISORDERED";
    /// The event trigger of a PostgreSQL publication is missing, disabled or outdated, so the database may reject
    /// updates of a table without a primary key. Run the SQL that `tidegate pipeline events -o json` shows.
    MissingEventTrigger = "MISSING_EVENT_TRIGGER";
    /// A file lacks a column of the delete or truncate condition.
    MissingOperationColumn = "MISSING_OPERATION_COLUMN";
    /// A table with hidden columns stores a new column in clear text. If it is sensitive, run `tidegate table hide`.
    /// Use `column_list` to store only the columns that you name.
    NewClearColumn = "NEW_CLEAR_COLUMN";
    /// The source added a column. If it gave existing rows a default, set it.
    NewColumn = "NEW_COLUMN";
    /// The webhook under `notify` did not accept an alert, or its URL cannot be read. Check it with
    /// `pipeline test-alert`. The warning ends when the pipeline delivers an alert.
    NotifyFailed = "NOTIFY_FAILED";
    /// A MySQL table is not in InnoDB, so its copy may disagree with the binlog.
    NotTransactional = "NOT_TRANSACTIONAL";
    /// A PostgreSQL table has no replica identity, and `mode: append` or `on_truncate: ignore` rules out comparing
    /// it, so its updates and deletes are not mirrored. It ends when the table is copied with an identity, or
    /// compared.
    NoReplicaIdentity = "NO_REPLICA_IDENTITY";
    /// A CSV file spells NULL as `\N` or `NULL`, which would be stored as text, or is a text export with other escapes.
    /// Set `source.null_value` or `source.text_export`.
    NullAsText = "NULL_AS_TEXT";
    /// Debezium's Protobuf schema cannot express NULL, so NULL arrives as 0, false or an empty string. It stops the table. Set
    /// `optional.for.nullables=true` on the connector's converters, and snapshot the table again.
    NullsLost = "NULLS_LOST";
    /// Debezium's converter sends a column's default in place of NULL. Set `replace.null.with.default=false`, or
    /// `ignore.default.for.nullables=true` for Confluent's converters, and snapshot the table again.
    NullsReplaced = "NULLS_REPLACED";
    /// A mirrored number is stored as a string, which sorts and compares as text, because no decimal holds its values or
    /// it is an existing key. Cast it in queries. Once you acknowledge the warning, the column stays a string.
    NumericAsString = "NUMERIC_AS_STRING";
    /// Partitions were added or offsets were reused, so `sequence_by: _source_offset` no longer orders a key's
    /// changes. It [stops](../kafka.md#gaps-and-resets) the table.
    OffsetOrder = "OFFSET_ORDER";
    /// A CSV file grew after its partial last line was applied, which stops the table. Restore the table to the version
    /// before that file, or correct the row and acknowledge this code.
    PartialRecord = "PARTIAL_RECORD";
    /// A partitioned PostgreSQL table has no key, and the mirror's role does not own all of it, so the database rejects
    /// updates of a new partition for a moment. Let the role own the table and its partitions.
    PartitionIdentity = "PARTITION_IDENTITY";
    /// A column is missing from Debezium events. If the source dropped it, run the command in the message.
    PossibleDrop = "POSSIBLE_DROP";
    /// A column is missing from events as another appears. If it was renamed, run the command in the message.
    PossibleRename = "POSSIBLE_RENAME";
    /// Digits beyond microseconds were dropped from a value. A string column keeps them.
    PrecisionTruncated = "PRECISION_TRUNCATED";
    /// Invalid events went to the rejects. `tidegate rejects` lists them, and `tidegate rejects replay` applies them again.
    QuarantinedEvents = "QUARANTINED_EVENTS";
    /// The batch enabled a Delta reader feature. The message names the affected readers.
    ReaderFeature = "READER_FEATURE";
    /// Some rejects show neither a key nor the columns of an erasure's condition, so they remain. Check `tidegate
    /// rejects`, and erase them with `--where`.
    RejectsNotMatched = "REJECTS_NOT_MATCHED";
    /// A batch job was applied after batches that were submitted later, in a table whose rules depend on that order.
    /// Compare the table with its source.
    Reordered = "REORDERED";
    /// New files of a batch id repeat most records of its earlier files, which are gone. It stops an append table. Delete
    /// the earlier rows and pass `--force`, or accept that the new files are added.
    RepeatedExport = "REPEATED_EXPORT";
    /// Spark repeated a committed write with another number of rows, and the replay was skipped. Rows may be missing.
    /// Write them again under a new checkpoint or `batch_id`. Any client also gets this warning if the secret of a table's
    /// input digests was lost, because Tidegate then cannot compare a repeated batch with the first one.
    ReplayMismatch = "REPLAY_MISMATCH";
    /// A snapshot under `on_resnapshot: sync` is incomplete. Or a table whose sources share one key got another snapshot,
    /// which may be the first of a new source.
    Resnapshot = "RESNAPSHOT";
    /// The row ids of a mirrored table without a key were computed from hidden values, which can be guessed from them.
    /// Drop the table to copy it again.
    RevealingRowId = "REVEALING_ROW_ID";
    /// The source removed rows without events, as by dropping a partition or by swapping tables. It stops the
    /// table until you resync it at the position that the hint names.
    RowsRemain = "ROWS_REMAIN";
    /// A scoped snapshot replaced rows of another scope. If both scopes have those keys, `keys` needs the scope's
    /// columns.
    ScopeChanged = "SCOPE_CHANGED";
    /// A second snapshot or full load does not report the rows that were deleted since the first. It stops the table with
    /// the error `RESNAPSHOT`. For Debezium, set `source.on_resnapshot`. Otherwise resync the table, which ends the stop.
    SecondSnapshot = "SECOND_SNAPSHOT";
    /// A second source table would overwrite and delete rows of the first. It stops the table. See tenants.
    SecondSource = "SECOND_SOURCE";
    /// Digits beyond microseconds were dropped from the sequence.
    SequenceTruncated = "SEQUENCE_TRUNCATED";
    /// An unrepresentable value became NULL. See `on_unrepresentable`.
    SetToNull = "SET_TO_NULL";
    /// An entry in an Iceberg catalog or Glue has the location of the Delta table, so `DROP TABLE` or orphan file
    /// removal there can delete the Delta log. The warning ends when the entry has moved to an `iceberg_location`.
    SharedIcebergLocation = "SHARED_ICEBERG_LOCATION";
    /// In a MongoDB collection, one `_id` was inserted twice without a delete. Set `source.shard_key`.
    SharedKey = "SHARED_KEY";
    /// A mirror did not drop its replication slot, because it was copied again from another database, or was dropped
    /// with `--force`. The slot retains WAL until you follow the message.
    SlotLeftBehind = "SLOT_LEFT_BEHIND";
    /// Batches download the rows that they replace, because the table does not fit in the disk caches. Raise
    /// `stores.cache.size`, add workers, or commit less often.
    SmallCache = "SMALL_CACHE";
    /// A Delta source changed a column in a way that the target did not follow.
    SourceColumnDiverged = "SOURCE_COLUMN_DIVERGED";
    /// The source dropped or renamed a table, or changed its key or a type, or a DMS message reports a column change.
    /// Follow the message.
    SourceDdl = "SOURCE_DDL";
    /// A source table was dropped or renamed. Its mirror keeps its rows, which are incomplete if its copy had not
    /// finished. The warning ends when the table returns and is mirrored again.
    SourceTableMissing = "SOURCE_TABLE_MISSING";
    /// A PostgreSQL table is unlogged, or has an unlogged or foreign partition. It ends when the table is copied.
    SourceTableSkipped = "SOURCE_TABLE_SKIPPED";
    /// `read_files` read a CSV file by Tidegate's rules, and Spark would give other values or types. Set
    /// `tidegate.fileRules` to `spark`, or to `tidegate` to keep the result without this warning.
    SparkDiffers = "SPARK_DIFFERS";
    /// Data files from release 0.3.0 may have pages of several zstd frames, which Velox cannot read. Run `tidegate
    /// optimize TABLE --full`, then acknowledge the warning. Only the table shows it.
    SplitPages = "SPLIT_PAGES";
    /// A Delta source changed a column's values without feed rows, and the table cannot read all rows again. Or a tenant
    /// added a column with another default than the others. It stops the table, and the hint says how to load those rows again.
    StaleValues = "STALE_VALUES";
    /// The table was already resynced or truncated after the position of a dump, which would replace none of its rows. It
    /// stops the table. Use a greater position.
    StaleSnapshotPosition = "STALE_SNAPSHOT_POSITION";
    /// Numbers, booleans, arrays or objects were stored as text, because their column or nested field already holds
    /// strings. Cast it in queries, or declare its type and reload the table.
    StoredAsText = "STORED_AS_TEXT";
    /// A column was renamed or dropped without `column_mapping: name`. Restart Spark's streams, if you have any.
    StreamsInterrupted = "STREAMS_INTERRUPTED";
    /// PostgreSQL's `synchronous_standby_names` matches the mirror, so commits can wait for it instead of a standby.
    /// List the real standbys by name.
    SynchronousStandby = "SYNCHRONOUS_STANDBY";
    /// A source table whose name differs only in case was skipped.
    TableCase = "TABLE_CASE";
    /// A mirrored table's key changed, or an append table is copied again, so its definition and rows are replaced.
    /// Readers of its change feed must start over.
    TableRecreated = "TABLE_RECREATED";
    /// A file looks like a text export of PostgreSQL or MySQL, and its backslash escapes were kept as text. Set
    /// `source.text_export`.
    TextEscapes = "TEXT_ESCAPES";
    /// An undeclared sequence column has text whose order is unknown, such as `v9` and `v10`, or `12/31/2025`. Create the
    /// table again with a number or timestamp type for it; in SQL, use `schemaHints` or a `CAST`. Once you acknowledge the
    /// code, the column compares as text. A SQL flow marks such a column with the table property `sequence.COLUMN.inferred`.
    TextSequence = "TEXT_SEQUENCE";
    /// Different events have the same key and sequence, and the source's order did not decide between them, or a tied
    /// delete had other values than its row. Add a column to `sequence_by` (R-T5). In an append table, identical rows
    /// share a log position. A join of streams in AUTO CDC can also deliver a pair twice.
    Ties = "TIES";
    /// A Kafka tombstone cannot be applied as a delete, so its row would remain. It stops the table, unless it only waits
    /// for the first change of its topic. See compacted topics.
    TombstoneSkipped = "TOMBSTONE_SKIPPED";
    /// A name or pattern matches no Kafka topic, or a table's topic was deleted or is no longer selected.
    TopicMissing = "TOPIC_MISSING";
    /// A table is polled on a MySQL replica, or by an account without `PROCESS`, so only reconciliation finds an
    /// update in a transaction that outlasts `overlap`.
    TransactionsHidden = "TRANSACTIONS_HIDDEN";
    /// Events of an unsupported Debezium connector were quarantined. Set `sequence_by`.
    UnknownConnector = "UNKNOWN_CONNECTOR";
    /// A history tracking list names a column that the table does not have.
    UnknownTrackedColumn = "UNKNOWN_TRACKED_COLUMN";
    /// PostgreSQL retains WAL for a stopped mirror until its disk is full. The warning ends when
    /// `max_slot_wal_keep_size`, `idle_replication_slot_timeout` or `source.postgres.unlimited_wal` is set.
    UnlimitedWal = "UNLIMITED_WAL";
    /// A `match` selects none of the source's tables. The warning disappears when it selects one.
    UnmatchedRule = "UNMATCHED_RULE";
    /// A flow or pipeline has not read changes that are older than `deleted_file_retention`. Vacuum keeps them until they
    /// are 30 days old. Run or drop the reader; the next vacuum then ends the warning.
    UnreadChanges = "UNREAD_CHANGES";
    /// Unchanged values of an update or a key change cannot be determined and are NULL or stale, or overlapping keys
    /// leave a row undetermined. Snapshot the table again. `REPLICA IDENTITY FULL` prevents the former.
    UnresolvedValues = "UNRESOLVED_VALUES";
    /// A topic has only invalid records, so it has no table to receive them.
    UnroutedRecords = "UNROUTED_RECORDS";
    /// A field of the spec has no effect.
    UnusedSetting = "UNUSED_SETTING";
    /// A mirrored number has more fraction digits than the type that the `numeric` setting names, and was rounded.
    /// Choose a larger scale, or remove the setting.
    ValueRounded = "VALUE_ROUNDED";
    /// The automatic refresh of a materialized view failed, and is retried. Its state stays `failed` until a refresh
    /// succeeds, even if you acknowledge the warning. A query of a `failed` or `blocked` view also warns.
    ViewFailed = "VIEW_FAILED";
    /// A read with the consistency `transaction` or `current` includes a table that is not as of the source transaction: a
    /// view at another one, a polled or excluded table, or one whose log lacks some changes. A query without a
    /// consistency warns if it reads the last common transaction of a mirror, because one of its tables is behind.
    ReadInexact = "READ_INEXACT";
    /// A materialized view does not read its inputs as of one source transaction, was changed outside of a refresh, or
    /// comes from an earlier release that may round a column. It also reports that the earlier rows of a streaming
    /// table were computed again. A query or view also warns if it compares a mirrored column differently from the
    /// database, and a triggered view if it depends on the clock or on files. A view also warns while it lacks a
    /// column of its query, or a column is narrower than the query's result.
    ViewInexact = "VIEW_INEXACT";
    /// A materialized view is behind, because one of its inputs is not ready or not refreshed. A query of a `waiting` view
    /// also warns.
    ViewWaiting = "VIEW_WAITING";
    /// PostgreSQL rejects your application's updates and deletes of a published table, because it has no replica
    /// identity. Run the SQL in the message.
    WritesRejected = "WRITES_REJECTED";
    /// A file looks like another `source.format`.
    WrongFormat = "WRONG_FORMAT";
}
