-- Returns the last transaction whose writes to a new partition are in doubt, or no row if it needs a copy.
WITH ancestors AS (
  SELECT relid::oid FROM pg_partition_ancestors({partition}::regclass)
  EXCEPT SELECT pg_partition_ancestors(leaf) FROM unnest('{{known}}'::oid[]) leaf
), origin AS (
  -- ATTACH and DETACH update every column of a table. PARTITION OF writes them together with its system columns.
  SELECT bool_and(NOT relispartition OR EXISTS (
    SELECT FROM pg_attribute own JOIN pg_attribute builtin USING (attrelid)
    WHERE attrelid = relid AND own.attnum > 0 AND builtin.attnum = -1
      AND own.xmin = builtin.xmin AND own.cmin = builtin.cmin
  )) AS was_always_attached
  FROM ancestors JOIN pg_class ON pg_class.oid = relid
)
SELECT CASE WHEN was_always_attached THEN i.xmin::text::int8
  ELSE (pg_snapshot_xmax(pg_current_snapshot())::text::int8 - 1) % 4294967296 END
FROM origin, pg_class c JOIN pg_inherits i ON inhrelid = c.oid
WHERE c.oid = {partition} AND relfilenode = c.oid AND (was_always_attached OR pg_relation_size(c.oid) = 0)
