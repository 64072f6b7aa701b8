-- A table with a virtual generated column and no key cannot have a replica identity.
-- This function keeps it out of the publication, so that its updates and deletes still work.
-- It has your privileges (SECURITY DEFINER), because only the owner may alter a publication.
CREATE FUNCTION tidegate.{function}() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  main name := {publication};
  -- This publication publishes nothing. It records the schemas that step 2 has removed.
  registry name := left(main, 50) || '_schemas';
  main_id oid := (SELECT oid FROM pg_publication WHERE pubname = main);
  registry_id oid := (
    SELECT oid FROM pg_publication WHERE pubname = registry AND pg_has_role(pubowner, current_user, 'MEMBER'));
  unsafe oid[] := '{}';
  entries jsonb := '{}';
  origins text := '';
  item record;
BEGIN
  -- Skip the commands below, and those on temporary tables.
  IF main_id IS NULL OR current_setting('tidegate.altering', true) = 'on'
    OR (SELECT bool_and(schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands())
  THEN RETURN; END IF;
  PERFORM set_config('tidegate.altering', 'on', true);

  -- 1. Give each table an identity if it can have one. The others are unsafe to publish.
  FOR item IN
    SELECT c.oid::regclass AS name, root.oid AS root, c.relreplident = 'f' AS is_full,
      c.oid IN (
        SELECT adrelid FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
        WHERE attgenerated = 'v'
      ) AS has_virtual,
      (SELECT CASE WHEN indisprimary THEN 'DEFAULT' ELSE format('USING INDEX %I', i.relname) END
        FROM pg_index JOIN pg_class i ON i.oid = indexrelid
        WHERE indrelid = c.oid AND indisunique AND indisvalid AND indimmediate
          AND indpred IS NULL AND indexprs IS NULL
          AND NOT EXISTS (
            SELECT FROM pg_attribute
            WHERE attrelid = c.oid AND attnum = ANY (indkey[0:indnkeyatts - 1]) AND NOT attnotnull)
        ORDER BY NOT indisprimary, indexrelid LIMIT 1) AS key
    FROM pg_class c JOIN pg_class root ON root.oid = coalesce(pg_partition_root(c.oid), c.oid)
    WHERE c.relkind = 'r' AND c.relpersistence = 'p'
      AND EXISTS (
        SELECT FROM pg_publication_namespace
        WHERE pnpubid IN (main_id, registry_id) AND pnnspid IN (c.relnamespace, root.relnamespace)
        UNION ALL
        SELECT FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
        WHERE prpubid = main_id AND NOT puballtables AND prrelid IN (c.oid, root.oid))
      AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
        AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)
  LOOP
    IF item.has_virtual AND item.key IS NULL THEN
      unsafe := unsafe || item.name::oid || item.root;
    ELSIF item.has_virtual OR NOT item.is_full THEN
      EXECUTE format('ALTER TABLE %s REPLICA IDENTITY %s',
        item.name, CASE WHEN item.has_virtual THEN item.key ELSE 'FULL' END);
    END IF;
  END LOOP;

  -- 2. Remove the unsafe tables and their schemas from the publication.
  FOR item IN
    SELECT oid, pnnspid FROM pg_publication_namespace
    WHERE pnpubid = main_id AND pnnspid IN (SELECT relnamespace FROM pg_class WHERE oid = ANY (unsafe))
  LOOP
    IF registry_id IS NULL THEN
      EXECUTE format('CREATE PUBLICATION %I WITH (publish = %L)', registry, '');
      registry_id := (SELECT oid FROM pg_publication WHERE pubname = registry);
    END IF;
    IF NOT EXISTS (
      SELECT FROM pg_publication_namespace WHERE (pnpubid, pnnspid) = (registry_id, item.pnnspid)
    ) THEN
      EXECUTE format('ALTER PUBLICATION %I ADD TABLES IN SCHEMA %s', registry, item.pnnspid::regnamespace);
    END IF;
    EXECUTE format('ALTER PUBLICATION %I DROP TABLES IN SCHEMA %s', main, item.pnnspid::regnamespace);
    entries := entries || jsonb_build_object(item.pnnspid, item.oid);
  END LOOP;
  FOR item IN SELECT prrelid FROM pg_publication_rel WHERE prpubid = main_id AND prrelid = ANY (unsafe) LOOP
    EXECUTE format('ALTER PUBLICATION %I DROP TABLE ONLY %s', main, item.prrelid::regclass);
  END LOOP;

  -- 3. Publish the other tables of those schemas by name.
  FOR item IN
    SELECT c.oid, entries ->> relnamespace::text AS entry
    FROM pg_class c JOIN pg_publication_namespace ON (pnpubid, pnnspid) = (registry_id, relnamespace)
    WHERE relkind IN ('r', 'p') AND relpersistence = 'p' AND NOT relispartition AND c.oid <> ALL (unsafe)
      AND NOT EXISTS (SELECT FROM pg_publication_rel WHERE (prpubid, prrelid) = (main_id, c.oid))
  LOOP
    EXECUTE format('ALTER PUBLICATION %I ADD TABLE ONLY %s', main, item.oid::regclass);
    origins := concat(origins, (
      SELECT ' ' || oid || '=' || item.entry FROM pg_publication_rel
      WHERE (prpubid, prrelid) = (main_id, item.oid)));
  END LOOP;

  -- 4. Record which entries replaced a schema, so that the mirror does not copy their tables again.
  IF origins <> '' THEN
    EXECUTE format('COMMENT ON PUBLICATION %I IS %L',
      registry, concat(obj_description(registry_id, 'pg_publication'), origins));
  END IF;
  PERFORM set_config('tidegate.altering', 'off', true);
END $$;
