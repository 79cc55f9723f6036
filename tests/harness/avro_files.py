"""Builds Avro container files block by block, including those that no library would write."""

import json

_SYNC = b"0123456789abcdef"
#: Unnamed, as Polars writes it.
_SCHEMA = {"type": "record", "name": "", "fields": [
    {"name": "id", "type": "int"}, {"name": "note", "type": "string"}, {"name": "nulls", "type": {"type": "array", "items": "null"}}]}


def _long(number: int) -> bytes:
    encoded, rest = bytearray(), 2 * number
    while rest >= 0x80:
        encoded.append(rest & 0x7f | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def _sized(data: bytes) -> bytes:
    return _long(len(data)) + data


HEADER = b"Obj\x01\x02" + _sized(b"avro.schema") + _sized(json.dumps(_SCHEMA).encode()) + b"\0" + _SYNC


def block(*ids: int, count: int | None = None, note: bytes = b"", nulls: int = 0) -> bytes:
    """One record per ID. `count` replaces their declared number. Nulls take memory, but no space in the file."""
    rest = _sized(note) + (_long(nulls) if nulls else b"") + b"\0"
    return _long(len(ids) if count is None else count) + _sized(b"".join(_long(number) + rest for number in ids)) + _SYNC


def container(schema: str, records: list[bytes], codec: str = "null", compress=bytes) -> bytes:
    """A file with one block of encoded records."""
    metadata = b"".join(_sized(text.encode()) for text in ("avro.schema", schema, "avro.codec", codec))
    return b"Obj\x01\x04" + metadata + b"\0" + _SYNC + _long(len(records)) + _sized(compress(b"".join(records))) + _SYNC
