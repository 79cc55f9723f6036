-- Type sparsevec, implemented in sparse_functions.rs and casts.rs.

CREATE TYPE orochi.sparsevec;
CREATE FUNCTION orochi_internal.sparsevec_in(cstring, oid, int) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_in_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_out(orochi.sparsevec) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_out_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_recv(internal, oid, int) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_recv_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_send(orochi.sparsevec) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_send_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_typmod_in_wrapper';
CREATE TYPE orochi.sparsevec (INPUT = orochi_internal.sparsevec_in, OUTPUT = orochi_internal.sparsevec_out, RECEIVE = orochi_internal.sparsevec_recv, SEND = orochi_internal.sparsevec_send,
    TYPMOD_IN = orochi_internal.sparsevec_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.sparsevec IS 'sparse vector of 32-bit floats';

CREATE FUNCTION orochi.l2_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.sparsevec, orochi.sparsevec) IS 'Euclidean distance';
CREATE FUNCTION orochi.inner_product(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.sparsevec, orochi.sparsevec) IS 'inner product';
CREATE FUNCTION orochi.cosine_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.sparsevec, orochi.sparsevec) IS 'cosine distance';
CREATE FUNCTION orochi.l1_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.sparsevec, orochi.sparsevec) IS 'Manhattan distance';
CREATE FUNCTION orochi.l2_norm(orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.sparsevec) IS 'Euclidean norm';
CREATE FUNCTION orochi.l2_normalize(orochi.sparsevec) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.sparsevec) IS 'scales to Euclidean norm 1';
CREATE FUNCTION orochi_internal.sparsevec_lt(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_lt_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_le(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_le_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_eq(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_eq_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_ne(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_ne_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_ge(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_ge_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_gt(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_gt_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_cmp(orochi.sparsevec, orochi.sparsevec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_cmp_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_l2_squared_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_negative_inner_product(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_negative_inner_product_wrapper';

CREATE FUNCTION orochi_internal.array_to_sparsevec(int[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(real[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(float8[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(numeric[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_sized(orochi.sparsevec, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_sized_wrapper';
CREATE CAST (int[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.sparsevec AS orochi.sparsevec) WITH FUNCTION orochi_internal.sparsevec_sized(orochi.sparsevec, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.< (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.sparsevec_ops DEFAULT FOR TYPE orochi.sparsevec USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.sparsevec_cmp(orochi.sparsevec, orochi.sparsevec);

CREATE FUNCTION orochi_internal.vector_to_sparsevec(orochi.vector, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_sparsevec_wrapper';
CREATE CAST (orochi.vector AS orochi.sparsevec) WITH FUNCTION orochi_internal.vector_to_sparsevec(orochi.vector, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.halfvec_to_sparsevec(orochi.halfvec, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_sparsevec_wrapper';
CREATE CAST (orochi.halfvec AS orochi.sparsevec) WITH FUNCTION orochi_internal.halfvec_to_sparsevec(orochi.halfvec, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.sparsevec_to_vector(orochi.sparsevec, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_to_vector_wrapper';
CREATE CAST (orochi.sparsevec AS orochi.vector) WITH FUNCTION orochi_internal.sparsevec_to_vector(orochi.sparsevec, int, boolean) AS ASSIGNMENT;
CREATE FUNCTION orochi_internal.sparsevec_to_halfvec(orochi.sparsevec, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_to_halfvec_wrapper';
CREATE CAST (orochi.sparsevec AS orochi.halfvec) WITH FUNCTION orochi_internal.sparsevec_to_halfvec(orochi.sparsevec, int, boolean) AS ASSIGNMENT;

-- Without this overload, the two implicit casts from vector would make l2_norm(vector) ambiguous.
CREATE FUNCTION orochi.l2_norm(orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.vector) IS 'Euclidean norm';
