-- The source's sequences that the tables of the Selection $1 own or use, and the standalone ones in its schemas.
WITH tables AS (SELECT jsonb_array_elements_text($1::jsonb -> 'oids')::oid)
SELECT json_build_object('name', json_build_object('schema', n.nspname, 'name', c.relname), 'literal', format('%L::regclass', c.oid::regclass),
    'type_name', s.seqtypid::regtype, 'table', a.attrelid::bigint, 'column', a.attname,
    'options', format('INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqincrement, seqmin, seqmax, seqstart, seqcache, CASE WHEN seqcycle THEN 'CYCLE' END),
    'identity', CASE a.attidentity WHEN 'a' THEN 'ALWAYS' WHEN 'd' THEN 'BY DEFAULT' END)
FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_depend o ON (o.classid, o.objid, o.refclassid) = (c.tableoid, c.oid, c.tableoid) AND o.deptype IN ('a', 'i')
LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (o.refobjid, o.refobjsubid)
WHERE a.attrelid IN (TABLE tables)
    OR c.oid IN (SELECT d.refobjid FROM pg_depend d JOIN pg_attrdef f ON (f.tableoid, f.oid) = (d.classid, d.objid) WHERE f.adrelid IN (TABLE tables))
    OR a.attrelid IS NULL AND c.relpersistence <> 't' AND $1 -> 'schemas' ?| ARRAY['*', n.nspname::text] AND NOT $1 -> 'excluded_schemas' ? n.nspname
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (c.tableoid, c.oid, 'e'))
ORDER BY c.oid
