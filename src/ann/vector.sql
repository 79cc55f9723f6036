-- Type vector, implemented in functions.rs, casts.rs and aggregates.rs.

CREATE TYPE orochi.vector;
CREATE FUNCTION orochi_internal.vector_in(cstring, oid, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_in_wrapper';
CREATE FUNCTION orochi_internal.vector_out(orochi.vector) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_out_wrapper';
CREATE FUNCTION orochi_internal.vector_recv(internal, oid, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_recv_wrapper';
CREATE FUNCTION orochi_internal.vector_send(orochi.vector) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_send_wrapper';
CREATE FUNCTION orochi_internal.vector_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_typmod_in_wrapper';
CREATE TYPE orochi.vector (INPUT = orochi_internal.vector_in, OUTPUT = orochi_internal.vector_out, RECEIVE = orochi_internal.vector_recv, SEND = orochi_internal.vector_send,
    TYPMOD_IN = orochi_internal.vector_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.vector IS 'vector of 32-bit floats';

CREATE FUNCTION orochi.l2_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.vector, orochi.vector) IS 'Euclidean distance';
CREATE FUNCTION orochi.inner_product(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.vector, orochi.vector) IS 'inner product';
CREATE FUNCTION orochi.cosine_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.vector, orochi.vector) IS 'cosine distance';
CREATE FUNCTION orochi.l1_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.vector, orochi.vector) IS 'Manhattan distance';
CREATE FUNCTION orochi.vector_dims(orochi.vector) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_dims_wrapper';
COMMENT ON FUNCTION orochi.vector_dims(orochi.vector) IS 'number of dimensions';
CREATE FUNCTION orochi.vector_norm(orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_norm_wrapper';
COMMENT ON FUNCTION orochi.vector_norm(orochi.vector) IS 'Euclidean norm';
CREATE FUNCTION orochi.l2_normalize(orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.vector) IS 'scales to Euclidean norm 1';
CREATE FUNCTION orochi.binary_quantize(orochi.vector) RETURNS bit LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_binary_quantize_wrapper';
COMMENT ON FUNCTION orochi.binary_quantize(orochi.vector) IS 'one bit per element, set if it is positive';
CREATE FUNCTION orochi.subvector(orochi.vector, int, int) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_subvector_wrapper';
COMMENT ON FUNCTION orochi.subvector(orochi.vector, int, int) IS 'elements by start position and count';
CREATE FUNCTION orochi_internal.vector_add(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_add_wrapper';
CREATE FUNCTION orochi_internal.vector_sub(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sub_wrapper';
CREATE FUNCTION orochi_internal.vector_mul(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_mul_wrapper';
CREATE FUNCTION orochi_internal.vector_concat(orochi.vector, orochi.vector) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_concat_wrapper';
CREATE FUNCTION orochi_internal.vector_lt(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_lt_wrapper';
CREATE FUNCTION orochi_internal.vector_le(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_le_wrapper';
CREATE FUNCTION orochi_internal.vector_eq(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_eq_wrapper';
CREATE FUNCTION orochi_internal.vector_ne(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_ne_wrapper';
CREATE FUNCTION orochi_internal.vector_ge(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_ge_wrapper';
CREATE FUNCTION orochi_internal.vector_gt(orochi.vector, orochi.vector) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_gt_wrapper';
CREATE FUNCTION orochi_internal.vector_cmp(orochi.vector, orochi.vector) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_cmp_wrapper';
CREATE FUNCTION orochi_internal.vector_l2_squared_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.vector_negative_inner_product(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_negative_inner_product_wrapper';
CREATE FUNCTION orochi_internal.vector_spherical_distance(orochi.vector, orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_spherical_distance_wrapper';

CREATE FUNCTION orochi_internal.array_to_vector(int[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(real[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(float8[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.array_to_vector(numeric[], int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_vector_wrapper';
CREATE FUNCTION orochi_internal.vector_to_float4(orochi.vector, int, boolean) RETURNS real[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_float4_wrapper';
CREATE FUNCTION orochi_internal.vector_sized(orochi.vector, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sized_wrapper';
CREATE CAST (int[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.vector) WITH FUNCTION orochi_internal.array_to_vector(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.vector AS real[]) WITH FUNCTION orochi_internal.vector_to_float4(orochi.vector, int, boolean) AS IMPLICIT;
CREATE CAST (orochi.vector AS orochi.vector) WITH FUNCTION orochi_internal.vector_sized(orochi.vector, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.+ (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_add, COMMUTATOR = +);
CREATE OPERATOR orochi.- (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_sub);
CREATE OPERATOR orochi.* (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_mul, COMMUTATOR = *);
CREATE OPERATOR orochi.|| (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_concat);
CREATE OPERATOR orochi.< (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.vector, RIGHTARG = orochi.vector, FUNCTION = orochi_internal.vector_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.vector_ops DEFAULT FOR TYPE orochi.vector USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.vector_cmp(orochi.vector, orochi.vector);

CREATE FUNCTION orochi_internal.vector_sums_merge(internal, internal) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_merge_wrapper';
CREATE FUNCTION orochi_internal.vector_sums_serialize(internal) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_serialize_wrapper';
CREATE FUNCTION orochi_internal.vector_sums_deserialize(bytea, internal) RETURNS internal LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sums_deserialize_wrapper';
CREATE FUNCTION orochi_internal.vector_accumulate(internal, orochi.vector) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_accumulate_wrapper';
CREATE FUNCTION orochi_internal.vector_sum_result(internal) RETURNS orochi.vector LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_sum_result_wrapper';
CREATE AGGREGATE orochi.sum(orochi.vector) (SFUNC = orochi_internal.vector_accumulate, STYPE = internal, FINALFUNC = orochi_internal.vector_sum_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.sum(orochi.vector) IS 'element-wise sum';
CREATE FUNCTION orochi_internal.vector_avg_result(internal) RETURNS orochi.vector LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_avg_result_wrapper';
CREATE AGGREGATE orochi.avg(orochi.vector) (SFUNC = orochi_internal.vector_accumulate, STYPE = internal, FINALFUNC = orochi_internal.vector_avg_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.avg(orochi.vector) IS 'element-wise average';

-- Type halfvec, implemented in functions.rs, casts.rs and aggregates.rs.

CREATE TYPE orochi.halfvec;
CREATE FUNCTION orochi_internal.halfvec_in(cstring, oid, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_in_wrapper';
CREATE FUNCTION orochi_internal.halfvec_out(orochi.halfvec) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_out_wrapper';
CREATE FUNCTION orochi_internal.halfvec_recv(internal, oid, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_recv_wrapper';
CREATE FUNCTION orochi_internal.halfvec_send(orochi.halfvec) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_send_wrapper';
CREATE FUNCTION orochi_internal.halfvec_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_typmod_in_wrapper';
CREATE TYPE orochi.halfvec (INPUT = orochi_internal.halfvec_in, OUTPUT = orochi_internal.halfvec_out, RECEIVE = orochi_internal.halfvec_recv, SEND = orochi_internal.halfvec_send,
    TYPMOD_IN = orochi_internal.halfvec_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.halfvec IS 'vector of 16-bit floats';

CREATE FUNCTION orochi.l2_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.halfvec, orochi.halfvec) IS 'Euclidean distance';
CREATE FUNCTION orochi.inner_product(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.halfvec, orochi.halfvec) IS 'inner product';
CREATE FUNCTION orochi.cosine_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.halfvec, orochi.halfvec) IS 'cosine distance';
CREATE FUNCTION orochi.l1_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.halfvec, orochi.halfvec) IS 'Manhattan distance';
CREATE FUNCTION orochi.vector_dims(orochi.halfvec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_dims_wrapper';
COMMENT ON FUNCTION orochi.vector_dims(orochi.halfvec) IS 'number of dimensions';
CREATE FUNCTION orochi.l2_norm(orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.halfvec) IS 'Euclidean norm';
CREATE FUNCTION orochi.l2_normalize(orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.halfvec) IS 'scales to Euclidean norm 1';
CREATE FUNCTION orochi.binary_quantize(orochi.halfvec) RETURNS bit LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_binary_quantize_wrapper';
COMMENT ON FUNCTION orochi.binary_quantize(orochi.halfvec) IS 'one bit per element, set if it is positive';
CREATE FUNCTION orochi.subvector(orochi.halfvec, int, int) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_subvector_wrapper';
COMMENT ON FUNCTION orochi.subvector(orochi.halfvec, int, int) IS 'elements by start position and count';
CREATE FUNCTION orochi_internal.halfvec_add(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_add_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sub(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sub_wrapper';
CREATE FUNCTION orochi_internal.halfvec_mul(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_mul_wrapper';
CREATE FUNCTION orochi_internal.halfvec_concat(orochi.halfvec, orochi.halfvec) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_concat_wrapper';
CREATE FUNCTION orochi_internal.halfvec_lt(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_lt_wrapper';
CREATE FUNCTION orochi_internal.halfvec_le(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_le_wrapper';
CREATE FUNCTION orochi_internal.halfvec_eq(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_eq_wrapper';
CREATE FUNCTION orochi_internal.halfvec_ne(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_ne_wrapper';
CREATE FUNCTION orochi_internal.halfvec_ge(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_ge_wrapper';
CREATE FUNCTION orochi_internal.halfvec_gt(orochi.halfvec, orochi.halfvec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_gt_wrapper';
CREATE FUNCTION orochi_internal.halfvec_cmp(orochi.halfvec, orochi.halfvec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_cmp_wrapper';
CREATE FUNCTION orochi_internal.halfvec_l2_squared_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.halfvec_negative_inner_product(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_negative_inner_product_wrapper';
CREATE FUNCTION orochi_internal.halfvec_spherical_distance(orochi.halfvec, orochi.halfvec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_spherical_distance_wrapper';

CREATE FUNCTION orochi_internal.array_to_halfvec(int[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(real[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(float8[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.array_to_halfvec(numeric[], int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_halfvec_wrapper';
CREATE FUNCTION orochi_internal.halfvec_to_float4(orochi.halfvec, int, boolean) RETURNS real[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_float4_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sized(orochi.halfvec, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sized_wrapper';
CREATE CAST (int[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.halfvec) WITH FUNCTION orochi_internal.array_to_halfvec(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.halfvec AS real[]) WITH FUNCTION orochi_internal.halfvec_to_float4(orochi.halfvec, int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.halfvec AS orochi.halfvec) WITH FUNCTION orochi_internal.halfvec_sized(orochi.halfvec, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.+ (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_add, COMMUTATOR = +);
CREATE OPERATOR orochi.- (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_sub);
CREATE OPERATOR orochi.* (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_mul, COMMUTATOR = *);
CREATE OPERATOR orochi.|| (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_concat);
CREATE OPERATOR orochi.< (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.halfvec, RIGHTARG = orochi.halfvec, FUNCTION = orochi_internal.halfvec_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.halfvec_ops DEFAULT FOR TYPE orochi.halfvec USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.halfvec_cmp(orochi.halfvec, orochi.halfvec);

CREATE FUNCTION orochi_internal.halfvec_accumulate(internal, orochi.halfvec) RETURNS internal LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_accumulate_wrapper';
CREATE FUNCTION orochi_internal.halfvec_sum_result(internal) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_sum_result_wrapper';
CREATE AGGREGATE orochi.sum(orochi.halfvec) (SFUNC = orochi_internal.halfvec_accumulate, STYPE = internal, FINALFUNC = orochi_internal.halfvec_sum_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.sum(orochi.halfvec) IS 'element-wise sum';
CREATE FUNCTION orochi_internal.halfvec_avg_result(internal) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_avg_result_wrapper';
CREATE AGGREGATE orochi.avg(orochi.halfvec) (SFUNC = orochi_internal.halfvec_accumulate, STYPE = internal, FINALFUNC = orochi_internal.halfvec_avg_result,
    COMBINEFUNC = orochi_internal.vector_sums_merge, SERIALFUNC = orochi_internal.vector_sums_serialize, DESERIALFUNC = orochi_internal.vector_sums_deserialize, PARALLEL = SAFE);
COMMENT ON AGGREGATE orochi.avg(orochi.halfvec) IS 'element-wise average';

CREATE FUNCTION orochi_internal.vector_to_halfvec(orochi.vector, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_halfvec_wrapper';
CREATE CAST (orochi.vector AS orochi.halfvec) WITH FUNCTION orochi_internal.vector_to_halfvec(orochi.vector, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.halfvec_to_vector(orochi.halfvec, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_vector_wrapper';
CREATE CAST (orochi.halfvec AS orochi.vector) WITH FUNCTION orochi_internal.halfvec_to_vector(orochi.halfvec, int, boolean) AS ASSIGNMENT;
