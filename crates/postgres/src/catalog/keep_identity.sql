-- PostgreSQL rejects updates and deletes of a published table without a replica identity.
-- After each DDL command, this function sets REPLICA IDENTITY FULL on such tables.
-- It has the privileges of the role that runs the command.
CREATE FUNCTION tidegate.{function}() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  -- A comment on a table's row type records that this function changed it.
  mark CONSTANT text := 'Tidegate set REPLICA IDENTITY FULL in transaction ';
  callers text;
  item record;
BEGIN
  -- Skip the commands below, and those on temporary tables.
  IF current_setting('tidegate.altering', true) = 'on'
    OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands())
  THEN RETURN; END IF;
  PERFORM set_config('tidegate.altering', 'on', true);
  GET DIAGNOSTICS callers = PG_CONTEXT;

  -- 1. Undo the change if a table lacked its primary key only during a migration or until it
  --    became a partition, or if FULL would conflict with the column list of a publication.
  FOR item IN
    SELECT c.oid::regclass AS name, c.reltype::regtype AS row_type,
      EXISTS (
        SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indisvalid AND indimmediate
      ) AS has_key,
      -- An identity that you set yourself stays. The catalog does not show a repeated FULL, so this
      -- searches the statements, unless a column list means that FULL would make updates fail.
      c.relreplident <> 'f' OR (
        c.oid IN (SELECT objid FROM pg_event_trigger_ddl_commands() WHERE classid = c.tableoid)
        AND EXISTS (
          SELECT FROM regexp_split_to_table(concat(current_query(), ';', callers), ';') command
          WHERE command ~* 'replica[[:space:]]+identity[[:space:]]+full'
            AND strpos(lower(command), lower(c.relname::text COLLATE "default")) > 0)
        AND NOT EXISTS (
          SELECT FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
          WHERE prrelid = c.oid AND (pubupdate OR pubdelete) AND to_jsonb(r) ->> 'prattrs' IS NOT NULL)
      ) AS is_chosen,
      root.relreplident = 'f' AS has_full_root,
      d.description = mark || pg_current_xact_id() OR c.relispartition OR EXISTS (
        SELECT FROM pg_publication_rel r WHERE prrelid = c.oid AND to_jsonb(r) ->> 'prattrs' IS NOT NULL
      ) AS should_undo
    FROM pg_description d
    JOIN pg_type t ON (t.tableoid, t.oid) = (d.classoid, d.objoid)
    JOIN pg_class c ON c.oid = t.typrelid
    LEFT JOIN pg_class root ON root.oid = pg_partition_root(c.oid)
    WHERE d.objoid >= 16384 AND starts_with(d.description, mark) AND c.relkind = 'r'
      AND c.relpersistence <> 't'
      AND pg_has_role(c.relowner, 'USAGE') AND has_schema_privilege(c.relnamespace, 'USAGE')
  LOOP
    CONTINUE WHEN NOT (item.has_key OR item.is_chosen);
    EXECUTE format('COMMENT ON TYPE %s IS NULL', item.row_type);
    CONTINUE WHEN item.is_chosen OR item.has_full_root;
    IF item.should_undo THEN
      EXECUTE format('ALTER TABLE %s REPLICA IDENTITY DEFAULT', item.name);
    ELSE
      RAISE NOTICE 'to reduce WAL, run: ALTER TABLE % REPLICA IDENTITY DEFAULT;', item.name;
    END IF;
  END LOOP;

  -- 2. Give an identity to each published table that lacks one, and that the role owns.
  FOR item IN
    SELECT c.oid::regclass AS name, c.reltype::regtype AS row_type, c.relreplident
    FROM pg_class c, pg_publication p
    WHERE p.pubname = {publication}
      AND c.oid >= 16384 AND c.relkind = 'r' AND c.relpersistence = 'p' AND c.relreplident <> 'f'
      AND pg_has_role(c.relowner, 'USAGE') AND has_schema_privilege(c.relnamespace, 'USAGE')
      AND NOT EXISTS (
        SELECT FROM pg_index
        WHERE indrelid = c.oid AND indisvalid AND indimmediate
          AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
      AND {is_published}
  LOOP
    EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', item.name);
    IF item.relreplident = 'd' AND obj_description(item.row_type, 'pg_type') IS NULL THEN
      EXECUTE format('COMMENT ON TYPE %s IS %L', item.row_type, mark || pg_current_xact_id());
    END IF;
  END LOOP;
  PERFORM set_config('tidegate.altering', 'off', true);
END $$;
