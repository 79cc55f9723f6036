-- The alias creates nothing: it moves Orochi's vector types, functions and operators into its own schema.

\echo Use "CREATE EXTENSION vector" to load this file. \quit

DO $$
DECLARE
    target text := pg_catalog.current_schema();
BEGIN
    IF pg_catalog.to_regprocedure('orochi_internal.vector_dependents()') IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'extension "vector" requires version 0.3.0 or later of extension "orochi"',
            HINT = 'Run ALTER EXTENSION orochi UPDATE.';
    END IF;
    IF target <> orochi_internal.vector_schema() AND orochi_internal.vector_dependents() IS NOT NULL THEN
        RAISE WARNING 'moving the vector types from schema "%" to "%"', orochi_internal.vector_schema(), target
            USING HINT = 'Add the new schema to the search_path of applications that use existing vector columns.';
    END IF;
    PERFORM orochi_internal.move_vectors(target);
END $$;
