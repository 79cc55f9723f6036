-- The expressions of the tables $2 that may correspond to one of their future parent $1, but print differently.
WITH expressions (relation, catalog, key, field, object, tree, name, definition) AS (
    SELECT conrelid, 'pg_constraint', 'oid', 'conbin', oid, conbin, conname, pg_get_expr(conbin, conrelid)
    FROM pg_constraint WHERE conrelid = ANY ($1 || $2) AND contype = 'c'
    UNION ALL SELECT adrelid, 'pg_attrdef', 'oid', 'adbin', d.oid, adbin, attname, pg_get_expr(adbin, adrelid)
    FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE adrelid = ANY ($1 || $2) AND attgenerated <> ''
    UNION ALL SELECT indrelid, 'pg_index', 'indexrelid', field, indexrelid, tree, '', substring(pg_get_indexdef(indexrelid) FROM '^(?:[^"(]|"[^"]*")*(.*)')
    FROM pg_index, LATERAL (VALUES ('indexprs', indexprs), ('indpred', indpred)) e (field, tree) WHERE indrelid = ANY ($1 || $2) AND tree IS NOT NULL
)
SELECT c.relation, format('UPDATE %s SET %s = $1 WHERE %s = %s', c.catalog, field, c.key, c.object), p.tree::text, p.definition, c.definition
FROM expressions p JOIN expressions c USING (field, name) WHERE p.relation = $1 AND c.relation <> $1 AND p.definition <> c.definition
