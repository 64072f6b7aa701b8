-- Publish nothing if a table would then reject updates.
DO $$
DECLARE keyless regclass;
BEGIN
  FOR keyless IN
    SELECT c.oid FROM pg_class c, pg_publication p
    WHERE p.pubname = {publication}
      AND c.oid >= 16384 AND c.relkind = 'r' AND c.relpersistence = 'p' AND c.relreplident <> 'f'
      AND NOT EXISTS (
        SELECT FROM pg_index
        WHERE indrelid = c.oid AND indisvalid AND indimmediate
          AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
      AND {is_published}
  LOOP
    RAISE 'table % has no replica identity', keyless
      USING HINT = format('Run as its owner: ALTER TABLE %s REPLICA IDENTITY FULL;', keyless);
  END LOOP;
END $$;
