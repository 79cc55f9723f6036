-- The last usable value of each sequence: its own bound, or that of the narrowest column that stores its values unchanged.
-- The 10,000 sequences with the fewest values are checked.
WITH RECURSIVE filled (sequence, relation, attname, is_identity, is_key, type, typmod) AS (
    SELECT u.sequence, a.attrelid, a.attname, a.attidentity <> '',
        EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = a.attrelid AND a.attnum = ANY (partattrs)), a.atttypid, a.atttypmod
    FROM (SELECT d.objid, d.refobjid, d.refobjsubid, false FROM pg_sequence s
            JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = s.seqrelid AND d.refclassid = d.classid AND d.deptype IN ('a', 'i')
        -- Without a relation, pg_get_expr takes no lock, and fails for the column references of a generated column.
        UNION ALL SELECT d.refobjid, f.adrelid, f.adnum, true FROM pg_sequence s
            JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass AND d.refobjid = s.seqrelid AND d.classid = 'pg_attrdef'::regclass
            JOIN pg_attrdef f ON f.oid = d.objid
        WHERE CASE WHEN strpos(f.adbin::text, '{VAR ') = 0 THEN pg_get_expr(f.adbin, 0) ~ '^[(]*nextval[(].*::regclass[)]([)]::[^ ]+)?$' END
    ) u (sequence, relation, attnum, is_default)
    JOIN pg_attribute a ON a.attrelid = u.relation AND a.attnum = u.attnum AND a.atthasdef = u.is_default
    JOIN pg_class c ON c.oid = a.attrelid AND c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't'
    UNION ALL SELECT sequence, relation, attname, is_identity, is_key, t.typbasetype, t.typtypmod FROM filled JOIN pg_type t ON t.oid = type AND t.typtype = 'd'),
narrowest AS (
    SELECT DISTINCT ON (sequence) *, CASE WHEN type = 'int2'::regtype THEN 32767 WHEN type = 'int4'::regtype THEN 2147483647
        -- A numeric type modifier has the precision in its upper half, and the scale in 11 signed bits.
        WHEN type = 'numeric'::regtype AND typmod >= 4 THEN 10::numeric ^ (((typmod - 4) >> 16) - ((((typmod - 4) & 2047) # 1024) - 1024)) - 1 END AS largest
    FROM filled ORDER BY sequence, largest, relation)
SELECT seqrelid, seqrelid::regclass::text AS name, seqincrement, origin, last,
    CASE WHEN last = bound THEN 'its ' || option ELSE format('the type of column %s.%I', relation::regclass, attname) END,
    coalesce(CASE WHEN is_key AND largest <= abs(bound::numeric)
            THEN 'The type of a partition or distribution key cannot change: first undistribute the table, or copy its rows to a new one. Run:'
            ELSE 'Widen the range. Changing a column''s type rewrites its table. Run:' END || nullif(concat(
            CASE WHEN largest <= abs(bound::numeric) THEN format(' ALTER TABLE %s ALTER COLUMN %I TYPE bigint;', relation::regclass, attname) END,
            CASE WHEN abs(bound::numeric) < 9223372036854775807 THEN CASE WHEN is_identity
                THEN format(' ALTER TABLE %s ALTER COLUMN %I SET NO %s;', relation::regclass, attname, option)
                ELSE format(' ALTER SEQUENCE %s AS bigint NO %s;', seqrelid::regclass, option) END END), ''),
        'Restart the sequence in an unused range.')
FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid LEFT JOIN narrowest ON sequence = seqrelid,
    LATERAL (SELECT greatest(seqmin, least(seqstart, 0)), seqmax, least(seqmax, largest)::int8, 'MAXVALUE' WHERE seqincrement > 0
        UNION ALL SELECT least(seqmax, greatest(seqstart, 0)), seqmin, greatest(seqmin, -largest - (type <> 'numeric'::regtype)::int)::int8, 'MINVALUE' WHERE seqincrement < 0
    ) r (origin, bound, last, option)
WHERE c.relpersistence <> 't' AND c.relnamespace IS DISTINCT FROM to_regnamespace('orochi_internal') AND NOT (seqcycle AND last = bound)
ORDER BY (last::numeric - origin) / seqincrement, seqrelid LIMIT 10000
