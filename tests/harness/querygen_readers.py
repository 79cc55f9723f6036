"""Readers of the query fuzzer that stop before a query's last row, although it has no LIMIT that says so."""

from .session import perform

#: The functions that read a query: their result type, language and body.
_FUNCTIONS = {
    "into": ("text", "plpgsql", "DECLARE head record; BEGIN {query} INTO head; RETURN head::text; END"),
    "loop": ("SETOF text", "plpgsql", """DECLARE head record; seen int := 0; BEGIN
        FOR head IN {query} LOOP RETURN NEXT head::text; seen := seen + 1; EXIT WHEN seen = $1; END LOOP; END"""),
    "function": ("record", "sql", "{query}"),
}
#: Those for which PostgreSQL plans the query as if all rows were read.
FUNCTIONS = tuple(_FUNCTIONS)
READERS = ("fetch", "exists", *FUNCTIONS)


def read_first_rows(session, reader, sql, count):
    """The outcome of a reader. A cursor and a loop take `count` rows, and the others one."""
    if reader == "exists":
        return perform(session, f"SELECT EXISTS ({sql})")
    if reader == "fetch":
        return _last_outcome(session, f"DECLARE f CURSOR FOR {sql}", f"FETCH {count} FROM f")
    result, language, body = _FUNCTIONS[reader]
    definition = f"CREATE FUNCTION reader(int) RETURNS {result} LANGUAGE {language} AS $body${body.format(query=sql)}$body$"
    return _last_outcome(session, definition, f"SELECT reader({count})::text")


def _last_outcome(session, preparation, statement):
    perform(session, "BEGIN")
    try:
        prepared = perform(session, preparation)
        return prepared if prepared.error else perform(session, statement)
    finally:
        perform(session, "ROLLBACK")
