"""Computes the bucket of a row without Stave, using only the standard library.

It follows docs/reference/hashing.md. Run as a program, it checks itself against the
vectors in docs/reference/hashing.json:

    python3 examples/clients/python/hashing.py docs/reference/hashing.json
"""

import base64
import json
import re
import struct
import sys
from datetime import datetime, timedelta

M32, M64 = 2**32 - 1, 2**64 - 1


def signed(n):
    """Interprets 32 bits as a signed integer."""
    return n - 2**32 if n >> 31 else n


# Hash functions

def rotl(x, n):
    return (x << n | x >> 32 - n) & M32


def k(x):
    return rotl(x * 0xCC9E2D51 & M32, 15) * 0x1B873593 & M32


def h(state, x):
    return (rotl(state ^ k(x), 13) * 5 + 0xE6546B64) & M32


def final(state):
    state ^= state >> 16
    state = state * 0x85EBCA6B & M32
    state ^= state >> 13
    state = state * 0xC2B2AE35 & M32
    return state ^ state >> 16


def words(state, key):
    """Returns the hash of a key's complete 4-byte words, and the remaining bytes."""
    whole = len(key) // 4 * 4
    for (word,) in struct.iter_unpack("<I", key[:whole]):
        state = h(state, word)
    return state, key[whole:]


def murmur3_42(key):
    state, rest = words(42, key)
    for (byte,) in struct.iter_unpack("b", rest):
        state = h(state, byte & M32)
    return final(state ^ len(key))


def murmur3_x86_32(key):
    state, rest = words(0, key)
    return final(state ^ k(int.from_bytes(rest, "little")) ^ len(key))


def mix(m):
    n = abs(signed(final(h(0, m) ^ 4)))
    return 0 if n == 2**31 else n


HASH = {
    "fluss": lambda key: mix(murmur3_42(key)),
    "paimon": lambda key: signed(murmur3_42(key)),
    "iceberg": lambda key: murmur3_x86_32(key) & 0x7FFFFFFF,
    "hudi": lambda key: int.from_bytes(key, "big") & 0x7FFFFFFF,
}


def bucket(format, key, count):
    return abs(HASH[format](key)) % count


# Values

WIDTH = {"BOOLEAN": "b", "TINYINT": "b", "SMALLINT": "h", "INT": "i", "DATE": "i", "TIME": "i", "BIGINT": "q", "FLOAT": "f", "DOUBLE": "d"}
TEXT = ("CHAR", "STRING", "BINARY", "BYTES")
TIMESTAMPS = ("TIMESTAMP", "TIMESTAMP_LTZ")


class Column:
    """A value in memory, with its type."""

    def __init__(self, type, value):
        self.kind, *parameters = re.findall(r"\w+", type)
        self.json, self.value, self.nanos = value, value, 0
        self.size = int(parameters[0]) if parameters and parameters[0].isdigit() else 0  # the length or precision
        self.long = self.kind == "DECIMAL" and self.size > 18 or self.kind in TIMESTAMPS and self.size > 3
        self.not_null = type.endswith("NOT NULL")
        if value is None:
            return
        if self.kind == "BIGINT":
            self.value = int(value)
        elif self.kind == "DECIMAL":
            self.value = int(value.replace(".", ""))
        elif self.kind in ("FLOAT", "DOUBLE"):
            self.value = float(value)
        elif self.kind in ("CHAR", "STRING"):
            self.value = value.encode()
        elif self.kind in ("BINARY", "BYTES"):
            self.value = base64.b64decode(value)
        elif self.kind == "DATE":
            self.value = (datetime.fromisoformat(value) - datetime(1970, 1, 1)).days
        elif self.kind == "TIME" or self.kind in TIMESTAMPS:
            self.value, self.nanos = self.instant(value.rstrip("Z"))

    def instant(self, text):
        """Returns milliseconds and the nanoseconds within the millisecond. datetime has no nanoseconds."""
        whole, _, fraction = text.partition(".")
        start = datetime(1970, 1, 1)
        at = datetime.fromisoformat("1970-01-01T" + whole if self.kind == "TIME" else whole)
        nanos = int(fraction.ljust(9, "0"))
        return (at - start) // timedelta(milliseconds=1) + nanos // 10**6, nanos % 10**6

    def fixed(self):
        """Encodes the value in the fixed width of its type."""
        return struct.pack("<" + WIDTH.get(self.kind, "q"), self.value)


def shortest(n):
    """Returns the shortest big-endian two's complement encoding of n."""
    return n.to_bytes((n if n >= 0 else ~n).bit_length() // 8 + 1, "big", signed=True)


# Keys

def varint(n):
    out = bytearray()
    while n > 127:
        out.append(n & 127 | 128)
        n >>= 7
    return bytes(out) + bytes([n])


def fluss(columns):
    key = b""
    for c in columns:
        if c.value is None:
            raise ValueError("a null in the bucket key")
        if c.kind in ("BOOLEAN", "TINYINT", "SMALLINT", "FLOAT", "DOUBLE"):
            key += c.fixed()
        elif c.kind in ("INT", "DATE", "TIME"):
            key += varint(c.value & M32)
        elif c.kind in TEXT:
            key += varint(len(c.value)) + c.value
        elif c.kind == "DECIMAL" and c.long:
            key += varint(len(shortest(c.value))) + shortest(c.value)
        else:
            key += varint(c.value & M64) + (varint(c.nanos) if c.long else b"")
    return key


def padded(data):
    return data + bytes(-len(data) % 8)


def paimon(columns):
    nulls = sum(1 << i for i, c in enumerate(columns) if c.value is None)
    head = padded(b"\0" + nulls.to_bytes((len(columns) + 7) // 8, "little"))
    slots, rest = b"", b""
    for c in columns:
        offset = len(head) + 8 * len(columns) + len(rest)
        if c.value is None:
            slots += bytes(8)
        elif c.kind in TEXT and len(c.value) <= 7:
            slots += c.value.ljust(7, b"\0") + bytes([0x80 + len(c.value)])
        elif c.kind in TEXT:
            slots += struct.pack("<II", len(c.value), offset)
            rest += padded(c.value)
        elif c.kind == "DECIMAL" and c.long:
            slots += struct.pack("<II", len(shortest(c.value)), offset)
            rest += shortest(c.value).ljust(16, b"\0")
        elif c.long:
            slots += struct.pack("<II", c.nanos, offset)
            rest += c.fixed()
        else:
            slots += padded(c.fixed())
    return head + slots + rest


def iceberg(columns):
    (c,) = columns
    if c.kind in ("INT", "BIGINT", "DATE"):
        return struct.pack("<q", c.value)
    if c.kind == "TIME" or c.kind in TIMESTAMPS:
        return struct.pack("<q", c.value * 1000 + c.nanos // 1000)
    if c.kind == "DECIMAL":
        return shortest(c.value)
    return c.value


def java_hash(text):
    state = 0
    for (unit,) in struct.iter_unpack("<H", text.encode("utf-16-le")):
        state = (31 * state + unit) & M32
    return state


def java_text(c):
    if c.kind == "BOOLEAN":
        return str(c.value).lower()
    return c.json if c.kind in ("CHAR", "STRING", "DECIMAL") else str(c.value)


def hudi(columns):
    state = 1
    for c in columns:
        state = 31 * state + java_hash(java_text(c))
    return struct.pack(">I", state & M32)


# Values that the lake might put in another bucket

def rejected(format, c):
    """Reports whether a lake format rejects the value of a bucket key column."""
    if c.value is None:
        return format != "paimon" or c.long or c.not_null
    if c.kind == "TIME" or c.kind in TIMESTAMPS:
        if (c.value * 10**6 + c.nanos) % 10 ** (9 - c.size):
            return True
        if c.kind in TIMESTAMPS and c.size > 6 and not 1678 <= int(c.json[:4]) <= 2261:
            return True  # the JSON form cannot express a year outside 0 to 9999
        return format == "iceberg" and c.value < 0 and c.nanos % 1000 != 0
    if c.kind == "BINARY":
        return len(c.value) != c.size
    if c.kind in TEXT and format == "hudi":
        return c.value in (b"", b"__null__", b"__empty__") or b"," in c.value
    return format == "iceberg" and c.value == b""


KEY = {"fluss": fluss, "paimon": paimon, "iceberg": iceberg, "hudi": hudi}


def encode(format, columns):
    """Returns the key for the bucket key columns of a row, or raises ValueError.

    For Hudi, the caller must also reject commas in the other primary key columns.
    """
    for c in columns:
        if format != "fluss" and rejected(format, c):
            raise ValueError(f"{format} might use another bucket for the {c.kind} value {c.json!r}")
    return KEY[format](columns)


def main(path):
    with open(path, encoding="utf-8") as file:
        published = json.load(file)
    for v in published["vectors"]:
        key = encode(v["format"], [Column(t, value) for t, value in zip(v["types"], v["values"])])
        got = key.hex(), HASH[v["format"]](key), [bucket(v["format"], key, count) for count in published["counts"]]
        if got != (v["key"], v["hash"], v["buckets"]):
            sys.exit(f"{v}: got {got}")
    for v in published["rejected"]:
        if not any(rejected(v["format"], Column(t, value)) for t, value in zip(v["types"], v["values"])):
            sys.exit(f"{v}: not rejected")
    print(len(published["vectors"]) + len(published["rejected"]), "vectors match")


if __name__ == "__main__":
    main(*sys.argv[1:])
