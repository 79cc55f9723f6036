-- The tables of the Selection $1, each with a fingerprint that changes with all DDL that a mirror must follow.
-- It includes the xmin of catalog rows, so that it also shows a change that was reverted.
WITH RECURSIVE publication AS (
    SELECT xmin AS version, * FROM pg_publication WHERE pubname = $1::jsonb ->> 'publication'
), chosen AS (
    SELECT c.*, n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' AND c.oid >= 16384
        AND (c.oid IN (SELECT jsonb_array_elements_text($1 -> 'oids')::oid)
            OR (n.nspname, c.relname) IN (SELECT * FROM jsonb_to_recordset($1 -> 'names') AS (schema name, name name))
            OR $1 -> 'schemas' ?| ARRAY['*', n.nspname::text] AND NOT $1 -> 'excluded_schemas' ? n.nspname AND n.nspname NOT IN ('information_schema', 'orochi_internal')
                AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e')
                -- The work tables of pg_repack, and the empty templates of pg_partman.
                AND NOT (n.nspname = 'repack' AND c.relname ~ '^(log|table)_[0-9]+$')
                AND NOT (c.relname ~ ('^template_(' || (SELECT string_agg(regexp_replace(nspname, '\W', '.', 'g'), '|') FROM pg_namespace) || ')_')
                    AND n.oid IN (SELECT extnamespace FROM pg_extension WHERE extname = 'pg_partman')))
), tree (root, member, path) AS (
    SELECT oid, oid, '' FROM chosen
    UNION ALL SELECT t.root, i.inhrelid, concat(t.path, i.xmin, '/') FROM tree t JOIN pg_inherits i ON i.inhparent = t.member
    WHERE (SELECT relispartition FROM pg_class WHERE oid = i.inhrelid)
), members AS (
    SELECT t.root, c.*, k.identity, concat_ws(' ', t.path, c.relfilenode, c.relreplident) AS version
    FROM tree t JOIN pg_class c ON c.oid = t.member
    CROSS JOIN LATERAL (SELECT (SELECT (indkey::int2[])[0:indnkeyatts - 1] FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
        AND CASE c.relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END)) k (identity)
), types AS (
    SELECT concat_ws(' ', count(*), sum(version::text::bigint)) AS version FROM (
        SELECT xmin FROM pg_enum
        UNION ALL SELECT a.xmin FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.relkind = 'c') t (version)
), versions AS (
    SELECT c.*, m.members, p.membership, json_build_object('oid', c.oid::bigint, 'file', c.relfilenode::bigint,
        'name', json_build_object('schema', c.nspname, 'name', c.relname),
        'fingerprint', encode(sha256(convert_to(concat_ws('|', c.relowner, c.relacl, c.relrowsecurity, c.relforcerowsecurity, c.relpersistence, c.relam,
            ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid ORDER BY 1), (SELECT count(*) FROM pg_seclabel WHERE objoid = c.oid),
            p.membership, m.version, (SELECT version FROM types),
            (SELECT concat(indkey, indimmediate) FROM pg_index WHERE indrelid = c.oid AND indisprimary),
            ARRAY(SELECT xmin FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum)), 'UTF8')), 'base64')) AS version
    FROM chosen c
    JOIN (SELECT root, array_agg(oid) AS members, string_agg(concat(oid, relreplident, identity, CASE WHEN oid <> root THEN version END), ',' ORDER BY oid) AS version
        FROM members GROUP BY root) m ON m.root = c.oid
    LEFT JOIN (SELECT r.prrelid, concat_ws(' ', r.oid, p.version) FROM pg_publication_rel r JOIN publication p ON p.oid = r.prpubid) p (oid, membership) ON p.oid = c.oid
)
