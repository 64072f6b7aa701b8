-- Describes the tables whose OIDs are in {tables}. It takes no lock on them, so DDL does not block it.
WITH RECURSIVE tree(root, oid, attached, bound) AS (
  SELECT oid, oid, 0::int8, NULL::text COLLATE "C" FROM pg_class WHERE oid = ANY ({tables})
  UNION ALL
  SELECT root, inhrelid, attached + pg_inherits.xmin::text::int8, coalesce(bound, pg_get_expr(relpartbound, 0) COLLATE "C")
  FROM tree JOIN pg_inherits ON inhparent = tree.oid JOIN pg_class ON pg_class.oid = inhrelid AND relispartition
), exclusions AS MATERIALIZED (
  -- From version 19, an entry can also stand for a table in the EXCEPT list.
  SELECT prpubid, prrelid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
  WHERE pubname IN ({publications}) AND CASE WHEN puballtables THEN to_jsonb(r) ->> 'prexcept' = 'true' END
), heirs(root, oid) AS (
  SELECT inhparent, inhrelid FROM pg_inherits JOIN pg_class ON oid = inhrelid AND NOT relispartition AND relpersistence <> 't'
  WHERE inhparent = ANY ({tables})
  UNION SELECT root, inhrelid FROM heirs JOIN pg_inherits ON inhparent = heirs.oid
), inherited AS (
  SELECT root, sum(relfilenode::int8 + pg_stat_get_tuples_inserted(oid) + pg_stat_get_tuples_updated(oid)
    + pg_stat_get_tuples_deleted(oid))::int8 AS activity, sum(greatest(reltuples, pg_stat_get_live_tuples(oid)))::int8 AS heir_rows
  FROM heirs JOIN pg_class USING (oid) GROUP BY root
), leaves AS (
  SELECT root, c.oid, attached, bound, relfilenode, relreplident, reltuples, relkind, relpersistence, relowner, relnamespace
  FROM tree JOIN pg_class c ON c.oid = tree.oid WHERE relkind <> 'p'
), types(attrelid, attnum, depth, type, modifier, is_array) AS (
  -- Domains resolve to their base type, and one-dimensional arrays to their element type.
  SELECT attrelid, attnum, 0, atttypid, atttypmod, false
  FROM pg_attribute WHERE attrelid = ANY ({tables}) AND attnum > 0 AND NOT attisdropped AND attndims <= 1
  UNION ALL
  SELECT attrelid, attnum, depth + 1, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END,
    CASE typtype WHEN 'd' THEN typtypmod ELSE modifier END, is_array OR typtype <> 'd'
  FROM types JOIN pg_type ON pg_type.oid = type
  WHERE typtype = 'd' OR (NOT is_array AND typinput = 'array_in'::regproc AND typdelim = ',')
), resolved AS (
  SELECT DISTINCT ON (attrelid, attnum) * FROM types ORDER BY attrelid, attnum, depth DESC
), nested(attrelid, attnum, type) AS (
  -- The user-defined types within each column's type.
  SELECT attrelid, attnum, atttypid FROM pg_attribute WHERE attrelid = ANY ({tables}) AND atttypid >= 16384
  UNION
  SELECT n.attrelid, n.attnum, part
  FROM nested n JOIN pg_type t ON t.oid = n.type, LATERAL (
    SELECT typbasetype UNION ALL SELECT typelem
    UNION ALL SELECT atttypid FROM pg_attribute m WHERE m.attrelid = typrelid
    UNION ALL SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)
  ) parts(part)
  WHERE part >= 16384
), labels AS (
  SELECT n.attrelid, n.attnum, array_agg(hashtext(label) ORDER BY place, label) AS labels
  FROM nested n JOIN pg_type t ON t.oid = n.type, LATERAL (
    SELECT e.oid, enumlabel || e.xmin::text FROM pg_enum e WHERE enumtypid = t.oid
    UNION ALL SELECT 0, string_agg(m.attnum::text, ',' ORDER BY m.attnum)
    FROM pg_attribute m WHERE m.attrelid = typrelid AND NOT attisdropped HAVING count(*) > 0
  ) members(place, label)
  GROUP BY 1, 2
), locked AS MATERIALIZED (
  SELECT relation FROM pg_locks JOIN pg_database d ON d.oid = database
  WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL AND datname = current_database()
), replaced AS MATERIALIZED (
  -- The entries that `keep_updatable.sql` gave tables in place of their schema's. No change was left out between the two.
  SELECT jsonb_object_agg(found[1], found[2]) AS entries
  FROM pg_publication main JOIN pg_publication registry ON registry.pubname = left(main.pubname, 50) || '_schemas',
    regexp_matches(obj_description(registry.oid, 'pg_publication'), '([0-9]+)=([0-9]+)', 'g') found
  WHERE main.pubname IN ({publications})
), byte_orders AS MATERIALIZED (
  -- The collations that sort by code point. The database's is 100, and has no provider in version 14.
  SELECT oid FROM (
    SELECT oid, collprovider::text, collcollate::text FROM pg_collation
    UNION ALL SELECT 100, coalesce(to_jsonb(d) ->> 'datlocprovider', 'c'), datcollate::text
    FROM pg_database d WHERE datname = current_database()
  ) collations(oid, provider, locale)
  WHERE provider = 'b' OR (provider = 'c' AND split_part(locale, '.', 1) IN ('C', 'POSIX'))
), attributes AS (
  SELECT a.attrelid, json_agg(json_build_object(
    'column', json_build_object(
      'number', a.attnum, 'name', attname, 'type', atttypid::int8, 'version', a.xmin::text::int8,
      'base', nullif(t.oid, atttypid)::int8, 'modifier', nullif(modifier, -1), 'is_array', coalesce(is_array, false),
      'labels', coalesce(labels, '{}')),
    'operator_schema', CASE typtype WHEN 'b' THEN typnamespace::regnamespace::text ELSE 'pg_catalog' END,
    'is_omitted', attgenerated = 'v' OR (attgenerated = 's' AND current_setting('server_version_num')::int < 180000),
    'base_type', json_build_object('name', format_type(t.oid, -1), 'kind', typtype,
      'schema', CASE WHEN typtype = 'b' AND t.oid >= 16384 THEN typnamespace::regnamespace::text END,
      'may_use_schema', has_schema_privilege(typnamespace, 'USAGE'),
      'has_order_operators', typtype <> 'b' OR t.oid < 16384 OR t.typinput = 'array_in'::regproc OR (
        SELECT count(*) = 2 FROM pg_opclass JOIN pg_am ON pg_am.oid = opcmethod
        JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype)
        JOIN pg_operator ON pg_operator.oid = amopopr
        WHERE opcintype = t.oid AND opcdefault AND amname = 'btree' AND oprnamespace = t.typnamespace
          AND (amopstrategy, oprname) IN ((2, '<='), (5, '>'))),
      'collation', CASE WHEN attcollation NOT IN (0, 100) THEN attcollation::regcollation::text END,
      'has_locale_order', attcollation <> 0 AND attcollation NOT IN (SELECT oid FROM byte_orders),
      'is_deterministic', attcollation IN (0, 100) OR (SELECT collisdeterministic FROM pg_collation WHERE oid = attcollation)),
    'generation', CASE WHEN attgenerated <> '' THEN (
      SELECT json_build_object('id', d.oid::int8,
        'inputs', ARRAY(SELECT DISTINCT found[1]::int FROM regexp_matches(adbin::text, ':varattno (-?[0-9]+)', 'g') found ORDER BY 1),
        'may_select', coalesce(has_column_privilege(a.attrelid, a.attnum, 'SELECT'), false),
        -- Printing an expression waits for an exclusive lock on its table.
        'sql', CASE WHEN adrelid NOT IN (SELECT relation FROM locked) THEN 'CAST(' || pg_get_expr(adbin, adrelid) || ' AS '
          || format_type(t.oid, coalesce(modifier, atttypmod)) || CASE WHEN is_array THEN '[])' ELSE ')' END END,
        -- The constraint of a domain may call any function, and a partition may have its own expression.
        'is_computable', adbin::text NOT ILIKE '%CoerceToDomain%' AND NOT EXISTS (
          SELECT FROM regexp_matches(adbin::text, 'funcid ([0-9]+)', 'g') found
          JOIN pg_proc f ON f.oid = found[1]::oid JOIN pg_language ON pg_language.oid = prolang
          WHERE f.oid >= 16384 AND lanname NOT IN ('c', 'internal')
        ) AND NOT EXISTS (
          SELECT FROM leaves JOIN pg_attribute part ON (part.attrelid, part.attname) = (leaves.oid, a.attname)
          LEFT JOIN pg_attrdef other ON (other.adrelid, other.adnum) = (part.attrelid, part.attnum)
          WHERE root = a.attrelid AND regexp_replace(other.adbin::text, ':location -?[0-9]+', '', 'g')
            IS DISTINCT FROM regexp_replace(d.adbin::text, ':location -?[0-9]+', '', 'g')))
      FROM pg_attrdef d WHERE (adrelid, adnum) = (a.attrelid, a.attnum)) END,
    'may_select', coalesce(has_column_privilege(a.attrelid, a.attnum, 'SELECT'), false),
    'missing', CASE WHEN atthasmissing THEN attmissingval::text END
  ) ORDER BY a.attnum) AS attributes
  FROM pg_attribute a
  LEFT JOIN resolved r ON (r.attrelid, r.attnum) = (a.attrelid, a.attnum)
  LEFT JOIN labels l ON (l.attrelid, l.attnum) = (a.attrelid, a.attnum)
  JOIN pg_type t ON t.oid = coalesce(r.type, atttypid)
  WHERE a.attrelid = ANY ({tables}) AND a.attnum > 0 AND NOT attisdropped
  GROUP BY a.attrelid
), storage AS (
  SELECT root, json_object_agg(oid, ARRAY[relfilenode::int8, attached]) AS files,
    json_object_agg(oid, bound) FILTER (WHERE bound IS NOT NULL) AS bounds,
    string_agg(DISTINCT relreplident::text, '') AS identities, bool_or(relkind = 'f') AS has_foreign,
    min(oid::regclass::text) FILTER (WHERE relpersistence = 'u') AS unlogged,
    sum(greatest(reltuples, pg_stat_get_live_tuples(oid)))::int8 AS rows,
    sum(pg_stat_get_tuples_updated(oid) + pg_stat_get_tuples_deleted(oid))::int8 AS modifications
  FROM leaves GROUP BY root
)
SELECT c.oid::int8, nspname AS schema, relname AS name, relkind = 'p' AS is_partitioned, relkind IN ('r', 'p') AS is_table, relnatts AS last_number,
  coalesce(attributes, '[]') AS attributes, coalesce(files, '{}') AS files,
  relreplident AS identity, coalesce(identities, '') AS leaf_identities,
  ARRAY(
    SELECT unnest(indkey[0:indnkeyatts - 1]) FROM pg_index
    WHERE indrelid = c.oid AND indimmediate AND indisvalid AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
  ) AS key,
  (SELECT oid::int8 FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p') AS primary_key,
  ARRAY(
    SELECT json_build_array(quote_ident(i.relname), indkey[0:indnkeyatts - 1]) FROM pg_index JOIN pg_class i ON i.oid = indexrelid
    WHERE indrelid = c.oid AND indisunique AND indimmediate AND indisvalid AND indpred IS NULL AND NOT EXISTS (
      SELECT FROM unnest(indkey[0:indnkeyatts - 1]) part LEFT JOIN pg_attribute ON attrelid = c.oid AND attnum = part
      WHERE attnotnull IS NOT TRUE OR attgenerated <> ''
    ) ORDER BY NOT indisprimary, indexrelid
  ) AS unique_keys,
  ARRAY(
    SELECT json_build_array(attname, CASE count(DISTINCT attmissingval::text) WHEN 1 THEN min(attmissingval::text) END)
    FROM leaves JOIN pg_attribute ON attrelid = leaves.oid
    WHERE c.relkind = 'p' AND leaves.root = c.oid AND atthasmissing GROUP BY attname
  ) AS missing_in_partitions,
  -- Only a table whose new partitions inherit no identity has a list of them.
  CASE WHEN relkind = 'p' AND (relreplident IN ('i', 'n') OR NOT EXISTS (
    SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate AND indisvalid
  )) THEN ARRAY(
    SELECT json_build_object('oid', l.oid::int8, 'name', l.oid::regclass::text, 'has_full_identity', l.relreplident = 'f',
      'is_owned', pg_has_role(l.relowner, 'USAGE') AND has_schema_privilege(l.relnamespace, 'USAGE'), 'entry', m.oid::int8,
      'was_published_with_root', EXISTS (SELECT FROM pg_publication_rel r WHERE r.prrelid = c.oid AND r.xmin = m.xmin),
      'modifications', pg_stat_get_tuples_updated(l.oid) + pg_stat_get_tuples_deleted(l.oid))
    FROM leaves l LEFT JOIN pg_publication_rel m ON m.prrelid = l.oid
      AND m.prpubid IN (SELECT oid FROM pg_publication WHERE pubname IN ({publications}) AND pubupdate)
    WHERE l.root = c.oid ORDER BY l.oid
  ) END AS leaves,
  coalesce(bounds, '{}') AS bounds, (SELECT partattrs[0] FROM pg_partitioned_table WHERE partrelid = c.oid) AS partition_column,
  ARRAY(
    SELECT json_build_object('name', pubname, 'oid', coalesce((entries ->> m.oid::text)::oid, m.oid, s.oid, p.oid)::int8, 'version', p.xmin::text::int8,
      'is_listed', m.oid IS NOT NULL, 'placement', (
        SELECT min(d.xmin::text::int8) FROM pg_depend d WHERE ((m.oid IS NULL AND s.oid IS NOT NULL) OR entries ? m.oid::text)
        AND classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = 'pg_namespace'::regclass),
      'filter', CASE WHEN s.oid IS NULL THEN pg_get_expr({prqual}, prrelid) END, 'columns', {prattrs}::int2[],
      'exclusions_ended', CASE WHEN puballtables THEN {exclusions_ended} END,
      'is_via_root', pubviaroot, 'has_generated', coalesce(to_jsonb(p) ->> 'pubgencols' = 's', false))
    FROM replaced, pg_publication p
    LEFT JOIN pg_publication_rel m ON prpubid = p.oid AND prrelid = c.oid
    LEFT JOIN {schemas} s ON pnpubid = p.oid AND pnnspid = relnamespace
    WHERE pubname IN ({publications}) AND (puballtables OR m.oid IS NOT NULL OR s.oid IS NOT NULL)
      AND p.oid NOT IN (SELECT prpubid FROM exclusions WHERE prrelid IN (c.oid, pg_partition_root(c.oid)))
  ) AS memberships,
  EXISTS (SELECT FROM exclusions WHERE prrelid IN (c.oid, pg_partition_root(c.oid))) AS is_excluded,
  activity IS NOT NULL AS has_heirs,
  EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') AS is_of_extension,
  coalesce(rows, 0) + coalesce(heir_rows, 0) AS rows, coalesce(modifications, 0) + coalesce(activity, 0) AS modifications,
  current_setting('server_version_num')::int AS server_version,
  json_build_object(
    'role', quote_ident(current_user), 'owner', relowner::regrole::text, 'schema', quote_ident(nspname),
    'table', format('%I.%I', nspname, relname), 'is_owner', pg_has_role(relowner, 'USAGE'),
    'is_owner_superuser', (SELECT rolsuper FROM pg_roles WHERE oid = relowner),
    'may_use_schema', has_schema_privilege(relnamespace, 'USAGE'),
    'may_select', coalesce(has_table_privilege(c.oid, 'SELECT'), false),
    'has_row_security', row_security_active(c.oid), 'unlogged', unlogged, 'has_foreign', coalesce(has_foreign, false)
  ) AS access
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
LEFT JOIN attributes ON attrelid = c.oid
LEFT JOIN storage ON storage.root = c.oid
LEFT JOIN inherited ON inherited.root = c.oid
WHERE c.oid = ANY ({tables})
