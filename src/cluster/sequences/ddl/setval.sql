-- Replaces setval() on a cluster. Each node continues with the first of its own values from there, so that values stay unique.
CREATE FUNCTION orochi_internal.set_sequence(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    increment bigint := substring(label FROM '^increment=(-?[0-9]+)') FROM pg_seclabel
        WHERE objoid = counter AND classoid = 'pg_class'::regclass AND provider = 'orochi_sequence';
    own text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = counter) THEN
        RAISE undefined_table USING MESSAGE = format('relation with OID %s does not exist', counter::oid);
    ELSIF increment IS NULL AND NOT EXISTS (SELECT FROM pg_depend d JOIN pg_sequence s ON s.seqrelid = d.objid AND s.seqincrement > 1
            JOIN pg_seclabel l ON l.objoid = d.refobjid AND l.classoid = d.refclassid AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
            WHERE d.classid = 'pg_class'::regclass AND d.objid = counter AND d.deptype IN ('a', 'i')) THEN
        RETURN (SELECT result FROM setval(counter, number, is_called) result);
    END IF;
    own := format('SELECT FROM pg_catalog.pg_sequence s, pg_catalog.setval(s.seqrelid, %2$s + pg_catalog.mod(pg_catalog.mod(s.seqstart - %2$s, s.seqincrement)
        + s.seqincrement, s.seqincrement), false) WHERE s.seqrelid = %1$L::pg_catalog.regclass',
        counter, format('(%s)::pg_catalog.int8', number + is_called::int * coalesce(increment, 1)));
    EXECUTE own;
    PERFORM FROM orochi.run_on_nodes(own);
    RETURN number;
END $$;
