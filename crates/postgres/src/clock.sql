-- A role sees the start of another role's transaction only with pg_read_all_stats, but always its id.
-- A standby knows only the range of the primary's open transactions, and when it last replayed a commit.
WITH snapshot AS (
  SELECT pg_snapshot_xmin(s)::text::int8 AS oldest, pg_snapshot_xmax(s)::text::int8 AS next FROM pg_current_snapshot() s
), sessions AS (
  SELECT xact_start, backend_xid FROM pg_stat_activity
  WHERE datname = current_database() AND usesysid IS NOT NULL AND backend_type IS DISTINCT FROM 'walsender'
    AND NOT (usename = session_user AND application_name = current_setting('application_name') AND backend_xid IS NULL)
), short_ids(id) AS (
  SELECT backend_xid::text::int8 FROM sessions WHERE xact_start IS NULL AND backend_xid IS NOT NULL
  UNION ALL SELECT transaction::text::int8 FROM pg_prepared_xacts WHERE database = current_database()
), writers(id) AS (
  SELECT next + ((id - next + 2147483648) & 4294967295) - 2147483648 FROM short_ids, snapshot
  UNION ALL SELECT unnest(ARRAY[oldest, next - 1]) FROM snapshot WHERE pg_is_in_recovery() AND oldest < next
)
SELECT (extract(epoch FROM now()) * 1000000)::int8,
  (extract(epoch FROM CASE
    WHEN pg_is_in_recovery() THEN {replay_time}
    ELSE least(now(), (SELECT min(xact_start) FROM sessions))
  END) * 1000000)::int8,
  min(id), max(id)
FROM writers
