# Links of the generated pages: page, entry, phrase, and target within docs.
commands:
  --config: {Configuration: reference/settings.md}
  --memory-limit: {Memory limit: sizing.md#memory}
  apply: {its result: reference/commands.md#batch-result}
  apply --batch-id: {Idempotency key: semantics.md#batch-ids-and-retries-exactly-once}
  apply --snapshot: {snapshot: snapshots.md}
  apply --snapshot-scope: {limits the snapshot: snapshots.md#snapshots-of-one-region-or-day}
  cluster: {cluster: cluster.md}
  cluster upgrade: {rolling upgrade: upgrading.md#rolling-upgrade}
  config: {configuration: reference/settings.md}
  demo --serve: {console: console.md}
  erase: {Remove keys: erasure.md}
  export: {plain Parquet: open-tables.md#export-plain-parquet}
  job: {jobs: jobs.md}
  mirror: {MySQL: mysql.md, PostgreSQL: postgres.md}
  mirror --catalog: {catalogs: catalogs.md}
  optimize: {maintenance: maintenance.md}
  pipeline create: {in the cluster: pipelines.md#on-a-cluster}
  pipeline events: {events: tasks.md#check-a-mirrors-status-and-replication-lag}
  pipeline recopy: {replication slot: postgres.md#the-replication-slot}
  pipeline run: {pipeline: pipelines.md}
  pipeline seek: {Move the positions: kafka.md#reset-or-skip-offsets}
  pipeline verify: {Compare: verification.md}
  get: {reading by key: lookups.md#get-rows-by-key}
  pipeline versions: {as of one transaction: views.md#read-all-tables-as-of-one-transaction}
  read --as-of: {point-in-time reads: history.md#point-in-time-reads}
  recover: {Register all tables: runbooks.md#recovering-a-lake}
  restore: {undoing: verification.md#restore-a-table-undo-a-bad-batch}
  result.expectations: {expectation: expectations.md}
  result.unresolved: {key changes: semantics.md#primary-key-changes}
  result.warnings: {Warnings: reference/warnings.md}
  sql: {SQL: sql.md}
  table acknowledge: {warnings: troubleshooting.md#warnings}
  table alter: {change one column: column-changes.md}
  table connect: {open a table in another engine: open-tables.md}
  table create: {spec: spec.md}
  table new-epoch: {log restarted: guides/debezium-kafka.md#positions-that-restart}
  token: {access tokens: security.md#tokens}
  vacuum: {retention period: maintenance.md#retention}
  verify: {compare: verification.md#compare-with-a-dump}
errors:
  CONSUMER_BEHIND: {erasure: erasure.md#consumers}
  ERASURE_INCOMPLETE: {remains: erasure.md#if-values-remain}
  EXPECTATION_FAILED: {expectation: expectations.md}
  EXPIRED: {Kafka's retention: kafka.md#gaps-and-resets, MySQL's binlog: mysql.md#retention-and-failover, replication slot: postgres.md#the-replication-slot, retention: maintenance.md#retention}
  FOREIGN_DUPLICATE: {Another engine: table-format.md#other-writers}
  INVALID_ALTER: {cannot change: spec.md#changing-a-spec}
  PERMISSION_DENIED: {roles: security.md#roles}
  QUARANTINED: {leaving quarantine: runbooks.md#leaving-quarantine}
  RESNAPSHOT: {second snapshot: guides/debezium-kafka.md#a-second-initial-snapshot}
  RESOURCE_EXHAUSTED: {limit: limits.md}
  SOURCE_NOT_READY: {MySQL: mysql.md, PostgreSQL: postgres.md}
  SOURCE_RESET: {'`pipeline recopy`': mirrors.md#failures, '`pipeline seek`': kafka.md#gaps-and-resets, log positions restarted: guides/debezium-kafka.md#positions-that-restart}
  UNSUPPORTED: {'`cluster upgrade`': upgrading.md#rolling-upgrade}
settings:
  auth.audit_log: {audit log: security.md#audit-log}
  auth.certificates: {client certificates: security.md#client-certificates}
  auth.oidc.issuer: {OIDC provider: security.md#oidc}
  auth.tokens_file: {tokens: security.md#tokens}
  catalogs: {catalog entries: catalogs.md}
  catalogs.iceberg.recreate: {Create an entry again: catalogs.md#servers-that-cannot-update-an-entry}
  catalogs.unity.recreate: {Create an entry again: catalogs.md#servers-that-cannot-update-an-entry}
  exports: {export jobs: jobs.md}
  http.listen: {console: console.md, metrics and health checks: monitoring.md}
  limits.query_memory: {memory limit: sizing.md#memory}
  limits.spool_bytes: {stages the rest in the lake: cluster.md#large-jobs}
  memory_limit: {Memory: sizing.md#memory}
  stores: {cloud stores: cloud-stores.md}
  stores.cache.size: {disk cache: cloud-stores.md#disk-cache}
warnings:
  AMBIGUOUS_EXPORT: {export's: snapshots.md#a-landing-zone-of-snapshots}
  BEYOND_DEDUP_HORIZON: {deduplication horizon: semantics.md#remove-duplicates-deduplication}
  BINLOG_FILTERED: {binlog filter: mysql.md#binlog-filters}
  CASCADE_NOT_LOGGED: {without logging them: mysql.md#foreign-key-cascades}
  COLUMN_NOT_FILLED: {changed its type or has a computed default: mirrors.md#schema-changes-in-history-tables}
  COLUMN_SKIPPED: {generated column: postgres.md#generated-columns}
  DDL_NOT_APPLIED: {did not follow: column-changes.md#what-the-source-reports}
  DUPLICATE_SOURCE_KEY: {Delta source: pipelines.md#delta-tables}
  ERASED_KEY_RETURNED: {erased key: erasure.md#after-an-erasure}
  EXPECTATION_VIOLATED: {expectation: expectations.md}
  HISTORY_GAP: {copied again: mirrors.md#copies, compared: mirrors.md#comparisons}
  INCOMPLETE_EXPORT: {full export: snapshots.md#incomplete-snapshots}
  KEY_CHANGE_PENDING: {key change: semantics.md#primary-key-changes}
  KEY_NOT_IDENTITY: {replica identity: guides/debezium-kafka.md#keys}
  LATE_EXPORT: {full export: snapshots.md#a-landing-zone-of-snapshots}
  MISORDERED: {lone tombstones: guides/debezium-kafka.md#compacted-topics}
  MISSING_EVENT_TRIGGER: {event trigger: postgres.md#event-triggers-in-upgrades-and-restores}
  NEW_COLUMN: {set it: column-changes.md}
  NOTIFY_FAILED: {webhook: notifications.md#delivery}
  NO_REPLICA_IDENTITY: {replica identity: postgres.md#tables-without-a-replica-identity}
  NULL_AS_TEXT: {CSV file: formats.md#csv}
  PARTITION_IDENTITY: {has no key: postgres.md#partitioned-tables-without-a-key}
  SCOPE_CHANGED: {scoped snapshot: snapshots.md#snapshots-of-one-region-or-day}
  SHARED_ICEBERG_LOCATION: {'`iceberg_location`': catalogs.md#protect-the-delta-table}
  SECOND_SOURCE: {tenants: tenants.md#when-a-table-is-merged}
  SOURCE_COLUMN_DIVERGED: {Delta source: pipelines.md#delta-tables}
  SOURCE_DDL: {DMS message: guides/dms.md#dms-messages, 'dropped or renamed a table': column-changes.md#what-the-source-reports}
  STREAMS_INTERRUPTED: {Restart Spark's streams: column-changes.md#streams-and-column-mapping}
  TABLE_RECREATED: {key changed: mirrors.md#schema-changes}
  UNREAD_CHANGES: {Vacuum keeps them: maintenance.md#retention}
  TEXT_ESCAPES: {text export: formats.md#text-exports}
  TEXT_SEQUENCE: {undeclared sequence column: formats.md#sequences-that-arrive-as-text}
  TOMBSTONE_SKIPPED: {compacted topics: guides/debezium-kafka.md#compacted-topics}
  TOPIC_MISSING: {Kafka topic: kafka.md#gaps-and-resets}
  TRANSACTIONS_HIDDEN: {polled: polling.md#late-commits}
  UNRESOLVED_VALUES: {key change: semantics.md#primary-key-changes, overlapping keys: semantics.md#overlapping-keys}
  UNROUTED_RECORDS: {invalid records: kafka.md#records-and-the-schema-registry}
  ICEBERG_REPLACED: {no downgrade: open-tables.md#choose-version-2-or-3}
  READ_INEXACT: {consistency: lookups.md#read-all-tables-at-one-transaction}
fields:
  change_data_feed: {change feed: table-format.md#change-feed}
  column_mapping: {column mapping: column-changes.md#streams-and-column-mapping}
  dedup_horizon: {deduplication: semantics.md#remove-duplicates-deduplication}
  defaults.merge: {tenants: tenants.md#when-a-table-is-merged}
  defaults.poll: {polling: polling.md}
  checkpoint: {checkpointed: maintenance.md#checkpoints}
  dialect: {SQL semantics: sql-functions.md#dialects}
  expectations: {Data-quality rules: expectations.md}
  history_columns: {SCD 2: history.md}
  iceberg: {Iceberg metadata: open-tables.md#publishing-iceberg}
  iceberg_location: {catalogs: catalogs.md#protect-the-delta-table}
  iceberg_version: {version 2 or 3: open-tables.md#choose-version-2-or-3}
  mask: {masks: privacy.md#masks}
  notify: {reports its problems: notifications.md}
  on_truncate: {its default: spec.md#deletes-and-truncates}
  source.check_delete_keys: {filler: guides/debezium-kafka.md#keys}
  source.format: {layout: cdc-formats.md}
  source.metadata_columns: {Envelope fields: cdc-formats.md#metadata-columns}
  source.on_reset: {positions fall: guides/debezium-kafka.md#positions-that-restart}
  source.on_resnapshot: {second initial snapshot: guides/debezium-kafka.md#a-second-initial-snapshot}
  source.shared_positions: {share positions: guides/debezium-kafka.md#several-changes-at-one-position}
  source.text_export: {text export: formats.md#text-exports}
  tables.filter: {filters: mirrors.md#filters}
  ties: {equal sequence: semantics.md#ties-partial-updates-and-late-deletes}
  verify: {compares: verification.md#verify-a-mirror-in-the-background}
metrics:
  cache_misses_total: {disk cache: cloud-stores.md#disk-cache}
  cluster_warning: {cluster warnings: cluster.md#cluster-warnings-links-certificates-and-clock-skew}
  memory_budget_bytes: {memory limit: sizing.md#memory}
  pipeline_retained_wal_bytes: {replication slot: postgres.md#the-replication-slot}
  table_key_ranges: {Key ranges: cluster.md#large-tables}
  view_state: {the states: views.md#state-and-lag}
  workers_wanted: {autoscaling: monitoring.md#autoscaling}
