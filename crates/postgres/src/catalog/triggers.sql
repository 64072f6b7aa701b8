-- The state of a publication's event triggers. It has no row unless the publication needs them: it includes a schema, or
-- the set-up SQL made it include all tables.
SELECT has_triggers, is_current
FROM pg_publication p, LATERAL (
  SELECT bool_and(EXISTS (SELECT FROM pg_event_trigger WHERE evtfoid = f.oid AND evtenabled IN ('O', 'A'))) AS has_triggers,
    coalesce(bool_or(strpos(prosrc, 'Tidegate set REPLICA IDENTITY FULL') > 0), false) AS is_current,
    count(f.oid) AS functions
  FROM (VALUES ('_identity', 0), ('_virtual', 180000)) wanted(suffix, since)
  LEFT JOIN pg_proc f ON proname = (p.pubname || suffix)::name AND pronamespace = to_regnamespace('tidegate')
  WHERE current_setting('server_version_num')::int >= since
) found
WHERE p.pubname IN ({publications}) AND ((p.puballtables AND functions > 0) OR EXISTS (
  SELECT FROM {schemas} s JOIN pg_publication holder ON holder.oid = pnpubid
  WHERE holder.pubname IN (p.pubname, left(p.pubname, 50) || '_schemas')))
