-- The state of a publication's event triggers. It has no row unless the publication needs them: it lists tables, includes
-- a schema or a partitioned table without a primary key, or the set-up SQL made it include all tables.
SELECT has_triggers, is_current, (
    SELECT min(format('%I.%I', schemaname, tablename))
    FROM pg_publication_tables t JOIN pg_namespace n ON nspname = schemaname
    JOIN pg_class c ON (relnamespace, relname) = (n.oid, tablename)
    WHERE NOT (has_triggers AND is_current) AND t.pubname = p.pubname AND relkind = 'r' AND relreplident <> 'f'
      AND NOT EXISTS (
        SELECT FROM pg_index
        WHERE indrelid = c.oid AND indisvalid AND indimmediate
          AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
  ) AS rejecting
FROM pg_publication p, LATERAL (
  SELECT NOT p.puballtables AND EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid) AS has_list,
    p.puballtables AND EXISTS (
      SELECT FROM pg_partitioned_table JOIN pg_class c ON c.oid = partrelid
      WHERE NOT relispartition
        AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = c.oid)
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)
    ) AS has_keyless_root
) members, LATERAL (
  SELECT bool_and(EXISTS (SELECT FROM pg_event_trigger WHERE evtfoid = f.oid AND evtenabled IN ('O', 'A'))) AS has_triggers,
    coalesce(bool_or(strpos(prosrc, 'Tidegate set REPLICA IDENTITY FULL') > 0
      AND (NOT has_list OR strpos(prosrc, '(NOT p.puballtables AND EXISTS') > 0)), false) AS is_current,
    count(f.oid) AS functions
  FROM (VALUES ('_identity', 0), ('_virtual', 180000)) wanted(suffix, since)
  LEFT JOIN pg_proc f ON proname = (p.pubname || suffix)::name AND pronamespace = to_regnamespace('tidegate')
  WHERE current_setting('server_version_num')::int >= since
) found
WHERE p.pubname IN ({publications}) AND (has_list OR has_keyless_root OR (p.puballtables AND functions > 0) OR EXISTS (
  SELECT FROM {schemas} s JOIN pg_publication holder ON holder.oid = pnpubid
  WHERE holder.pubname IN (p.pubname, left(p.pubname, 50) || '_schemas')))
