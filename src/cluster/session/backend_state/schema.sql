-- Replacements for the functions that describe the client's backend or its transaction. The second argument provides the result type.
CREATE FUNCTION orochi_internal.redirected_stable(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    STABLE LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
CREATE FUNCTION orochi_internal.redirected_volatile(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
CREATE FUNCTION orochi_internal.redirected_snapshot(builtin cstring, result anyelement, subject bigint, argument text) RETURNS anyelement
    STABLE LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_state_wrapper';
