"""Irregular JSON documents for the query fuzzer, and expressions over them that raise no error."""

import json

_WORDS = ("oak", "elm", "", "Ünïcode ☃", "17", "null", "a long common prefix 1", "a long common prefix 2", "x" * 130)
_NUMBERS = ("0", "-1", "17", "1.50", "-0.001", "1e3", "9223372036854775807", "1e25", "0.1234567890123456789012")
_OTHERS = ("null", "true", "false", "[]", "{}", '["oak", 17, {"s": "elm"}]', '{"s": "oak", "0": 1}', '{"s": {"s": null}}')
_COUNTS = ("0", "3", "17", "500", "2000")

#: Expressions of the document `$`, with their family, type and typical values.
FIELDS = (
    ("($ ->> 'n')::int4", "int", "int4", _COUNTS), ("($ #>> '{o,i}')::int8", "int", "int8", _COUNTS), ("($['n'])::int8", "int", "int8", _COUNTS),
    ("($ -> 'o' ->> 'd')::numeric", "numeric", "numeric", _COUNTS), ("($ #>> '{o,d}')::float8", "float", "float8", _COUNTS),
    *((sql, "text", "text", _WORDS) for sql in (
        "$ ->> 's'", "$ ->> 'n'", "$ ->> 'm'", "$ #>> '{m,0}'", "$ -> 'm' ->> 's'", "jsonb_extract_path_text($, 'o', 'm')", "$ ->> 'o'",
        "$ ->> 'late'", "$ ->> 'k3'", "jsonb_typeof($ -> 'm')", "($['o']['d'])::text", "$ -> 'm' ->> 0")),
    ("$ -> 's'", "jsonb", "jsonb", ('"oak"', "null")),
    *((sql, "bool", "bool", ("t", "f")) for sql in (
        "$ ? 'late'", "$ -> 'm' ? 'oak'", """$ @> '{"s": "oak"}'""", """$ @> '{"m": [17], "o": {}}'""", """$ -> 'o' @> '{"i": 3}'""",
        """$ @> '{"o": {"m": null}}'""", "$ -> 'm' IS NULL")),
)


def documents(r, rows, noise):
    """Texts of documents, or None. `noise` is the share of members that are missing, and of values that are null or have another type."""
    def word():
        return json.dumps(r.choice(_WORDS))

    def anything():
        return r.choice((word(), r.choice(_NUMBERS), r.choice(_OTHERS)))

    def unless_noise(usual, other):
        return other if r.random() < noise else usual

    def members(pairs):
        return "{" + ", ".join(f'"{key}": {value}' for key, value in pairs.items() if r.random() >= noise) + "}"

    def document(row):
        count = r.randrange(20)
        decimal = f"{r.randrange(-50, 50)}.{r.randrange(10 if row < 1024 else 1000)}1"
        inner = members({"i": unless_noise(count, r.choice(("null", f'"{count}"'))), "d": decimal, "m": anything()})
        pairs = {"n": row, "s": unless_noise(word(), "null"), "m": (word(), r.choice(_NUMBERS), anything())[row // 1100 % 3],
                 "o": unless_noise(inner, anything()), f"k{r.randrange(100)}": word(), **({"late": word()} if row > rows // 2 else {})}
        return unless_noise(members(pairs), r.choice((None, anything())))

    return [document(row) for row in range(rows)]
