-- Replacements for the sequence functions on a cluster. Those that take `internal` check no privileges, so only plans can call them.
CREATE FUNCTION orochi_internal.redirected_sequence(builtin cstring, counter regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_sequence_wrapper';
CREATE FUNCTION orochi_internal.redirected_sequence(builtin cstring) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_lastval_wrapper';
CREATE FUNCTION orochi_internal.redirected_sequence_data(builtin cstring, counter regclass, OUT last_value bigint, OUT is_called boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_sequence_data_wrapper';
CREATE FUNCTION orochi_internal.next_identity(counter internal) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'next_identity_wrapper';
CREATE FUNCTION orochi_internal.scan_sequence(counter internal, OUT last_value bigint, OUT log_cnt bigint, OUT is_called boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'scan_sequence_wrapper';
CREATE FUNCTION orochi_internal.sequence_request(request text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'sequence_request_wrapper';
