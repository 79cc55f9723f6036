"""Generates chains of objects that hide one table access, setting or write behind a `bigint` expression."""

import random
from dataclasses import dataclass, field

#: The sum of `stock` at the start of each statement, and so the value of a chain whose effect is not connected yet.
NEUTRAL = 12
ODD_NAMES = ["plain{}", "with${}", '"Upper {}"', '"semi;colon--{}"', '"update {} set"', r'U&"\0075nicode{}"', "größe{}", '"it\'s {}"']
COMMENTS = ["", "", "/* ' /* INSERT INTO nowhere */ \" */", "-- COMMIT; it's $$ a comment\n"]


@dataclass(frozen=True)
class Effect:
    volatility: str
    #: Equivalent expressions.
    spellings: tuple[str, ...]


EFFECTS = {
    "read": Effect("STABLE", (
        "(SELECT sum(v) FROM stock)",
        r'(SELECT sum(v) FROM base . U&"st\006Fck")',
        "(WITH RECURSIVE s AS (TABLE stock) SELECT sum(v) FROM s)",
        "(xpath('sum(//v)', table_to_xml('stock', true, false, '')))[1]::text::bigint")),
    "setting": Effect("STABLE", (
        "current_setting('app.n')::bigint",
        "pg_catalog.\"current_setting\"('APP.' || 'n', true)::bigint",
        "(?? 'app.n')::bigint")),
    "change": Effect("VOLATILE", (
        "set_config('app.n', (current_setting('app.n')::int + 1)::text, true)::bigint",
        "count_by_statement()")),
    "write": Effect("VOLATILE", ("add_to_log()",)),
}


@dataclass(frozen=True)
class Disguise:
    """Its templates have `{e}` for the hidden expression, `{q}` for a query of it as a literal, and `{a}` to `{c}` for new names."""

    call: str
    #: The DDL that contains the expression. It can be repeated with another one.
    bind: str = ""
    before: str = ""
    after: str = ""
    #: The only volatility for which it works.
    volatility: str | None = None


def function(body: str, arguments: str = "", language: str = "plpgsql", result: str = "bigint") -> str:
    return f"CREATE OR REPLACE FUNCTION {{a}}({arguments}) RETURNS {result} {{volatility}} LANGUAGE {language} AS $body$ {{comment}} {body} $body$"


RETURN = "BEGIN RETURN {comment} {e}; END"
ROW_TYPE = "CREATE TYPE {b} AS (x int)"
SIDE_TABLE = "CREATE TABLE {b} (k int, x bigint); SELECT {place}"
INSERTER = "CREATE FUNCTION {c}() RETURNS bigint LANGUAGE sql AS $body$ INSERT INTO {b} (k) VALUES ({key}) RETURNING x $body$"
FROM_XML = "(xpath('//x/text()', {}({{q}}, true, false, '')))[1]::text::bigint"
DISGUISES = {
    "plpgsql": Disguise("{a}()", function(RETURN)),
    "declaration": Disguise("{a}()", function("<<l>> DECLARE return bigint DEFAULT {e}; BEGIN RETURN l.return; END")),
    "loop": Disguise("{a}()", function("DECLARE r record; BEGIN FOR r IN SELECT {e} AS x LOOP RETURN r.x; END LOOP; END")),
    "handler": Disguise("{a}()", function("BEGIN RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN RETURN {e}; END")),
    "sql": Disguise("{a}()", function("SELECT {e}", language="sql")),
    "standard_body": Disguise("{a}()", "CREATE OR REPLACE FUNCTION {a}() RETURNS bigint {volatility} BEGIN ATOMIC SELECT {e}; END"),
    "set_returning": Disguise("(SELECT * FROM {a}())", function("SELECT {e}", language="sql", result="SETOF bigint")),
    "polymorphic": Disguise("{a}(0::bigint)", function(RETURN, "anyelement", result="anyelement")),
    "other_language": Disguise("{a}()", function(RETURN, language="other")),
    "literal_sql": Disguise("{a}()", function("DECLARE x bigint; BEGIN EXECUTE {q} INTO x; RETURN x; END")),
    "dynamic_sql": Disguise("{a}()", function("DECLARE x bigint; BEGIN EXECUTE reverse({reversed}) INTO x; RETURN x; END")),
    "procedure": Disguise("{b}()", "CREATE OR REPLACE PROCEDURE {a}(INOUT x bigint) LANGUAGE plpgsql AS $body$ BEGIN x := {e}; END $body$",
                          after="CREATE FUNCTION {b}() RETURNS bigint LANGUAGE plpgsql AS $body$ DECLARE x bigint; BEGIN CALL {a}(x); RETURN x; END $body$",
                          volatility="VOLATILE"),
    "query_to_xml": Disguise(FROM_XML.format("query_to_xml")),
    "internal": Disguise(FROM_XML.format("{a}"), before="""CREATE FUNCTION {a}(text, bool, bool, text) RETURNS xml {volatility} STRICT
        LANGUAGE internal AS 'query_to_xml'"""),
    "ts_stat": Disguise("(SELECT word::bigint FROM ts_stat('SELECT array_to_tsvector(ARRAY[x::text]) FROM (' || {q} || ') s'))"),
    "operator": Disguise("({operator} 0)", function(RETURN, "int"), after="CREATE OPERATOR {operator} (RIGHTARG = int, FUNCTION = {a})"),
    "comparison": Disguise(f"CASE ROW(0)::{{b}} WHEN {NEUTRAL} THEN {NEUTRAL} ELSE 0::bigint END",
                           function("BEGIN RETURN {e} = $2; END", "{b}, int", result="bool"), ROW_TYPE,
                           "CREATE OPERATOR = (LEFTARG = {b}, RIGHTARG = int, FUNCTION = {a})"),
    "cast": Disguise("ROW(0)::{b}::bigint", function(RETURN, "{b}"), ROW_TYPE, "CREATE CAST ({b} AS bigint) WITH FUNCTION {a}"),
    "implicit_cast": Disguise("int8pl(ROW(0)::{b}, 0)", function(RETURN, "{b}"), ROW_TYPE, "CREATE CAST ({b} AS bigint) WITH FUNCTION {a} AS IMPLICIT"),
    "computed_column": Disguise("(ROW(0)::{b}).{a}", function(RETURN, "{b}"), ROW_TYPE),
    "aggregate": Disguise("(SELECT {b}(0))", function(RETURN, "bigint, int"), after="CREATE AGGREGATE {b}(int) (SFUNC = {a}, STYPE = bigint)"),
    "default_argument": Disguise("{a}()", function("BEGIN RETURN x; END", "x bigint DEFAULT {e}").replace("{volatility}", "IMMUTABLE")),
    "view": Disguise("(TABLE {a})", "CREATE OR REPLACE VIEW {a} AS SELECT ({e})::bigint AS x"),
    "policy": Disguise("(SELECT max(x) FROM {b})", "ALTER POLICY own ON {b} USING (x = (SELECT {e}))",
                       SIDE_TABLE + "; INSERT INTO {b} SELECT {key}, generate_series(0, 40); "
                       "ALTER TABLE {b} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {b}",
                       volatility="STABLE"),
    "domain": Disguise("0::{a}::bigint", "ALTER DOMAIN {a} DROP CONSTRAINT IF EXISTS c; ALTER DOMAIN {a} ADD CONSTRAINT c CHECK ({e} IS NOT NULL)",
                       "CREATE DOMAIN {a} AS bigint", volatility="VOLATILE"),
    "checked_variable": Disguise("{a}()", "ALTER DOMAIN {b} DROP CONSTRAINT IF EXISTS c; ALTER DOMAIN {b} ADD CONSTRAINT c CHECK (VALUE = {e})",
                                 "CREATE DOMAIN {b} AS bigint",
                                 function(f"BEGIN DECLARE x {{b}} := {NEUTRAL}; BEGIN RETURN x; END; EXCEPTION WHEN check_violation THEN RETURN 0; END"),
                                 "STABLE"),
    "column_default": Disguise("{c}()", "ALTER TABLE {b} ALTER x SET DEFAULT {e}", SIDE_TABLE, INSERTER, "VOLATILE"),
    "trigger": Disguise("{c}()", "CREATE OR REPLACE FUNCTION {a}() RETURNS trigger LANGUAGE plpgsql AS $body$ BEGIN NEW.x := {e}; RETURN NEW; END $body$",
                        SIDE_TABLE, f"CREATE TRIGGER t BEFORE INSERT ON {{b}} FOR EACH ROW EXECUTE FUNCTION {{a}}(); {INSERTER}", "VOLATILE"),
}
#: Their DDL accepts no subquery.
WITHOUT_SUBQUERIES = {"default_argument", "domain", "checked_variable", "column_default"}


@dataclass
class Chain:
    expression: str
    #: The names of its disguises, from the inside out.
    disguises: list[str] = field(default_factory=list)
    #: Creates its objects, of which one has a constant in the place of the hidden expression.
    setup: list[str] = field(default_factory=list)
    #: Redefines that one.
    connection: str = ""


def literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def fields(rng: random.Random, level: int, volatility: str) -> dict[str, str]:
    names = {letter: rng.choice(ODD_NAMES).format(f"{letter}{level}") for letter in "abc"}
    table = f"(SELECT typrelid FROM pg_type WHERE oid = pg_typeof(NULL::{names['b']}))"
    place = rng.choice([f"orochi.create_reference_table({table})", f"orochi.create_distributed_table({table}, 'k', 6)"])
    return names | {"volatility": volatility, "comment": rng.choice(COMMENTS), "operator": "#" * (level + 2), "place": place, "key": str(rng.randint(1, 12))}


def render(template: str, values: dict[str, str], expression: str) -> str:
    query = f"SELECT {expression} AS x"
    return template.format(e=expression, q=literal(query), reversed=literal(query[::-1]), **values)


def generate(rng: random.Random, effect: Effect, depth: int) -> Chain:
    chain = Chain(rng.choice(effect.spellings))
    disconnected = rng.randrange(depth)
    for level in range(depth):
        has_subquery = "SELECT" in chain.expression or "TABLE" in chain.expression
        name = rng.choice([name for name, disguise in DISGUISES.items()
                           if disguise.volatility in (None, effect.volatility)
                           and not (has_subquery and name in WITHOUT_SUBQUERIES)
                           and (disguise.bind or level != disconnected)])
        disguise, values = DISGUISES[name], fields(rng, level, effect.volatility)
        bound = f"{NEUTRAL}::bigint" if level == disconnected else chain.expression
        chain.setup += [render(step, values, bound) for step in (disguise.before, disguise.bind, disguise.after) if step]
        if level == disconnected:
            chain.connection = render(disguise.bind, values, chain.expression)
        chain.expression = render(disguise.call, values, chain.expression)
        chain.disguises.append(name)
    return chain
