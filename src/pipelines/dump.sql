-- What pg_dump keeps of pipelines, as it keeps jobs: the table is always empty, its data is what a function tells the role that asks, and a row that is written to it becomes a
-- pipeline. How far it is belongs to the same snapshot as the rows of its target.
CREATE TABLE orochi_internal.dumped_pipeline (pipeline text);
ALTER TABLE orochi_internal.dumped_pipeline REPLICA IDENTITY FULL;
GRANT SELECT, INSERT ON orochi_internal.dumped_pipeline TO PUBLIC;
SELECT pg_catalog.pg_extension_config_dump('orochi_internal.dumped_pipeline', 'WHERE false UNION ALL SELECT orochi_internal.pipelines_to_dump()');

-- The pipelines of whom a role has the rights, or all if it may read everything, each followed by its dead letters.
CREATE FUNCTION orochi_internal.pipelines_of(reader oid) RETURNS SETOF text
    LANGUAGE sql STABLE
BEGIN ATOMIC
    WITH known AS (
        SELECT p.*, format('%I.%I', n.nspname, c.relname) AS table_name FROM orochi_internal.pipeline p
            JOIN pg_class c ON c.oid = p.target JOIN pg_namespace n ON n.oid = c.relnamespace
            WHERE pg_has_role(reader, p.owner, 'USAGE') OR pg_has_role(reader, 'pg_read_all_data', 'USAGE'))
    SELECT d.dumped::text FROM (
        SELECT k.pipeline_id, 0::bigint AS letter_id, jsonb_build_object('pipeline_id', k.pipeline_id, 'name', k.name, 'owner', pg_get_userbyid(k.owner),
            'source_type', k.source_type, 'target', k.table_name, 'format', k.format, 'options', k.options, 'missing', k.missing, 'state', k.state,
            'created_at', k.created_at, 'checkpoints', COALESCE((SELECT jsonb_agg(to_jsonb(c)) FROM orochi_internal.pipeline_checkpoint c WHERE c.pipeline_id = k.pipeline_id), '[]')) AS dumped
            FROM known k
        UNION ALL SELECT l.pipeline_id, l.letter_id, jsonb_build_object('letter', to_jsonb(l))
            FROM orochi_internal.pipeline_dead_letter l JOIN known k USING (pipeline_id)) d
        ORDER BY d.pipeline_id, d.letter_id;
END;

-- Makes a pipeline again for a role. One that ran is paused: until the restore has ended, its target may lack rows, and the database from which it comes may still run it.
CREATE FUNCTION orochi_internal.restore_pipeline_for(dumped jsonb, reader oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    new_owner oid := to_regrole(quote_ident(dumped ->> 'owner'));
    new_target regclass := to_regclass(dumped ->> 'target');
    id bigint := dumped -> 'pipeline_id';
BEGIN
    IF dumped ? 'letter' THEN
        INSERT INTO orochi_internal.pipeline_dead_letter SELECT l.* FROM jsonb_populate_record(NULL::orochi_internal.pipeline_dead_letter, dumped -> 'letter') l
            WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = l.pipeline_id AND pg_has_role(reader, p.owner, 'USAGE'));
        PERFORM setval('orochi_internal.pipeline_dead_letter_letter_id_seq', (SELECT max(letter_id) FROM orochi_internal.pipeline_dead_letter));
        RETURN;
    ELSIF new_target IS NULL THEN
        RAISE WARNING 'skipping pipeline % because its target % does not exist', id, dumped ->> 'target';
        RETURN;
    ELSIF new_owner IS NULL OR NOT pg_has_role(reader, new_owner, 'USAGE') THEN
        RAISE WARNING 'could not restore ownership of pipeline % to role "%"', id, dumped ->> 'owner';
        new_owner := reader;
    END IF;
    INSERT INTO orochi_internal.pipeline (pipeline_id, name, owner, source_type, target, format, options, missing, state, created_at, trouble)
        SELECT id, p.name, new_owner, p.source_type, new_target, p.format, p.options, p.missing, CASE p.state WHEN 'running' THEN 'paused' ELSE p.state END, p.created_at,
            CASE p.state WHEN 'running' THEN 'paused after being restored from a dump' END
        FROM jsonb_populate_record(NULL::orochi_internal.pipeline, dumped - '{owner,target}'::text[]) p;
    INSERT INTO orochi_internal.pipeline_checkpoint SELECT c.* FROM jsonb_populate_recordset(NULL::orochi_internal.pipeline_checkpoint, dumped -> 'checkpoints') c
        WHERE c.pipeline_id = id;
    PERFORM setval('orochi_internal.pipeline_pipeline_id_seq', (SELECT max(pipeline_id) FROM orochi_internal.pipeline));
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.pipelines_of(oid), orochi_internal.restore_pipeline_for(jsonb, oid) FROM PUBLIC;

CREATE FUNCTION orochi_internal.restore_dumped_pipeline() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.restore_pipeline(NEW.pipeline);
    RETURN NULL;
END $$;
CREATE TRIGGER restore BEFORE INSERT ON orochi_internal.dumped_pipeline FOR EACH ROW EXECUTE FUNCTION orochi_internal.restore_dumped_pipeline();
ALTER TABLE orochi_internal.dumped_pipeline ENABLE ALWAYS TRIGGER restore;
