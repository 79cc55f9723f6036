-- A table that refers to a distributed one, and is on one node alone: other nodes could delete what its rows refer to. So it has no rows until it is distributed, too.
CREATE FUNCTION orochi_internal.wait_for_distribution() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    other text;
BEGIN
    SELECT k.confrelid::regclass::text INTO other FROM pg_constraint k
        JOIN pg_seclabel l ON l.objoid = k.confrelid AND l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
        WHERE k.conrelid = TG_RELID AND k.contype = 'f' AND l.label <> 'reference' LIMIT 1;
    IF other IS NOT NULL AND EXISTS (SELECT FROM orochi_internal.nodes() OFFSET 1) THEN
        RAISE feature_not_supported USING MESSAGE = format('cannot write to local table %s, because it references distributed table %s', TG_RELID::regclass, other),
            HINT = 'Distribute the local table with orochi.create_distributed_table(), or drop the foreign key.';
    END IF;
    RETURN NULL;
END $$;
