-- A digest of everything that a function or operator can reach; NULL if that is only compiled code. It takes no locks.
-- The second result has the bodies that it reaches, and the names of the columns that parsed bodies and views depend on.
-- PostgreSQL records no dependencies for a body that is a string, so such a body reaches every object that it names.
-- Dynamic SQL, and a body in another language, reach every function and view. Users' objects have OIDs from 16384.
WITH RECURSIVE bodies AS NOT MATERIALIZED (
    SELECT p.oid, proname, prosrc, to_json(p) ->> 'prosqlbody' AS parsed,
        regexp_split_to_array(lower(prosrc), '[^[:alnum:]_]+') AS words,
        lanname NOT IN ('sql', 'plpgsql') OR prosrc ~* '[[:<:]](execute|query_to_xml|dblink)[[:>:]]' AS is_opaque
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    WHERE p.oid >= 16384 AND lanname NOT IN ('c', 'internal')
), objects(class, oid, name, is_code) AS (
    SELECT tableoid, oid, lower(proname), true FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, lower(oprname), true FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, lower(relname), relkind IN ('v', 'm') FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'f', 'v', 'm') AND relpersistence <> 't'
), reached(class, oid) AS (
    SELECT {class}::oid, {oid}::oid
    UNION SELECT successor.* FROM reached r, LATERAL (
        SELECT refclassid, refobjid FROM pg_depend WHERE classid = r.class AND objid = r.oid
            AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_class'::regclass)
        UNION ALL SELECT tableoid, oid FROM pg_rewrite
        WHERE r.class = 'pg_class'::regclass AND ev_class = r.oid AND ev_type = '1'
        UNION ALL SELECT o.class, o.oid
        FROM (SELECT prosrc, words, is_opaque FROM bodies WHERE r.class = 'pg_proc'::regclass AND oid = r.oid OFFSET 0) b
        JOIN objects o ON (is_opaque AND is_code) OR name = ANY (words) OR (name ~ '[^[:alnum:]_]' AND strpos(lower(prosrc), name) > 0)
    ) successor
), called AS (
    SELECT b.* FROM reached JOIN bodies b USING (oid) WHERE class = 'pg_proc'::regclass
), parts(part) AS (
    SELECT concat(proname, ' ', prosrc, parsed) FROM called
    UNION ALL SELECT ev_action::text FROM reached JOIN pg_rewrite USING (oid) WHERE class = 'pg_rewrite'::regclass
    UNION ALL SELECT concat(attrelid::regclass, ' ', attname, ' ', attnum) FROM reached JOIN pg_attribute ON attrelid = oid
    WHERE class = 'pg_class'::regclass AND attnum > 0
        AND EXISTS (SELECT FROM called WHERE is_opaque OR strpos(lower(prosrc), lower(attname)) > 0)
)
SELECT hashtext(string_agg(hashtext(part)::text, '' ORDER BY hashtext(part)::text)), concat_ws(' ',
    (SELECT string_agg(prosrc, ' ') FROM called),
    (SELECT string_agg(DISTINCT attname::text, ' ') FROM reached JOIN pg_depend ON classid = class AND objid = oid
        JOIN pg_attribute ON refclassid = 'pg_class'::regclass AND attrelid = refobjid AND attnum = refobjsubid)
) FROM parts
