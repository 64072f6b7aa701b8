-- For each plain table: a text that changes with its description in `tables.sql`, and an estimate of its rows.
-- Partitions, inheritance, row security and user-defined types other than enums depend on more, so those tables are left out.
WITH labels AS (
  SELECT enumtypid, sum(xmin::text::int8) AS stamp FROM pg_enum GROUP BY 1
), attributes AS (
  SELECT attrelid, sum(a.xmin::text::int8 + coalesce(stamp::int8, 0)) AS stamp
  FROM pg_attribute a LEFT JOIN labels ON enumtypid = atttypid
  WHERE attrelid >= 16384 AND attnum > 0
  GROUP BY 1 HAVING bool_and(atttypid < 16384 OR stamp IS NOT NULL)
), indexes AS (
  SELECT indrelid, sum(xmin::text::int8 + indexrelid::int8 + indisvalid::int) AS stamp FROM pg_index GROUP BY 1
), publications AS (
  SELECT (SELECT sum(xmin::text::int8 + coalesce(CASE WHEN puballtables THEN {exclusions_ended} END, 0))
      FROM pg_publication WHERE pubname IN ({publications}))
    + (SELECT coalesce(sum(oid::int8), 0) FROM {schemas} s) AS stamp
), memberships AS (
  SELECT prrelid, sum(xmin::text::int8 + oid::int8) AS stamp FROM pg_publication_rel GROUP BY 1
)
SELECT c.oid, format('%s %s %s %s %s %s %s', c.xmin, relfilenode, n.xmin, a.stamp, i.stamp, m.stamp, p.stamp),
  greatest(reltuples, pg_stat_get_live_tuples(c.oid))::int8
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
JOIN attributes a ON attrelid = c.oid
CROSS JOIN publications p
LEFT JOIN memberships m ON prrelid = c.oid
LEFT JOIN indexes i ON indrelid = c.oid
WHERE relkind = 'r' AND NOT relhassubclass AND NOT relrowsecurity
