-- The relations that are locked exclusively when the objects ($1, $2, $3) are dropped. $4 is true for CASCADE.
-- Those are the dropped relations, and the tables that lose a column, index, constraint, default, trigger, policy or rule.
WITH RECURSIVE dropped (class, oid, part) AS (
    SELECT * FROM unnest($1, $2, $3)
    UNION
    SELECT next.* FROM dropped o, LATERAL (
        SELECT classid, objid, objsubid FROM pg_depend
            WHERE refclassid = o.class AND refobjid = o.oid AND o.part IN (0, refobjsubid) AND (deptype <> 'n' OR $4)
        UNION ALL
        -- A view goes with its rule.
        SELECT refclassid, refobjid, 0 FROM pg_depend
            WHERE classid = o.class AND objid = o.oid AND deptype = 'i' AND classid = 'pg_rewrite'::regclass
        OFFSET 0) next)
SELECT DISTINCT relation FROM dropped o, LATERAL (
    SELECT CASE o.class
        WHEN 'pg_class'::regclass THEN coalesce((SELECT indrelid FROM pg_index WHERE indexrelid = o.oid), o.oid)
        WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = o.oid)
        WHEN 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = o.oid)
        WHEN 'pg_policy'::regclass THEN (SELECT polrelid FROM pg_policy WHERE oid = o.oid)
        WHEN 'pg_rewrite'::regclass THEN (SELECT ev_class FROM pg_rewrite WHERE oid = o.oid)
        WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = o.oid)
    END) owner (relation)
WHERE relation <> 0
