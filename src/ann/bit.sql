-- Distances between values of PostgreSQL's type bit.

CREATE FUNCTION orochi.hamming_distance(bit, bit) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'bit_hamming_distance_wrapper';
COMMENT ON FUNCTION orochi.hamming_distance(bit, bit) IS 'Hamming distance';
CREATE OPERATOR orochi.<~> (LEFTARG = bit, RIGHTARG = bit, FUNCTION = orochi.hamming_distance, COMMUTATOR = <~>);

CREATE FUNCTION orochi.jaccard_distance(bit, bit) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'bit_jaccard_distance_wrapper';
COMMENT ON FUNCTION orochi.jaccard_distance(bit, bit) IS 'Jaccard distance';
CREATE OPERATOR orochi.<%> (LEFTARG = bit, RIGHTARG = bit, FUNCTION = orochi.jaccard_distance, COMMUTATOR = <%>);
