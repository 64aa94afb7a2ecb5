"""The relay gives a row the headers, and so the id, that release 0.7 has given it."""

import json
from hashlib import blake2b
from random import Random

from chronik._kafka.records.reader import Record
from chronik._topics.outbox.rows import Converter
from chronik._topics.outbox.store import Row

HEADERS = (None, "", "{}", '{"a": "1"}', '{"chronik.id": "theirs", "a": null}', '{"chronik.id": "", "a": "1"}', '{"b": "2", "chronik.id": null}')


def released_headers(row):
    headers = [(name, None if content is None else content.encode()) for name, content in json.loads(row.headers or "{}").items()]
    if dict(headers).get("chronik.id"):
        return tuple(headers)
    digest = blake2b(digest_size=16)
    for part in (f"{row.id} {row.created_s:.6f}".encode(), row.key, row.value):
        digest.update(b"-" if part is None else b"%d:%b" % (len(part), part))
    return (*(header for header in headers if header[0] != "chronik.id"), ("chronik.id", digest.hexdigest().encode()))


def test_a_row_has_the_headers_and_the_id_of_the_last_release():
    random = Random(1)
    converter = Converter("topic", None)
    for _ in range(2000):
        key, value = (random.choice((None, b"", random.randbytes(random.randrange(300)))) for _ in range(2))
        created_s = random.choice((random.uniform(-1e9, 4e9), random.randrange(1 << 31), 1_700_000_000.0000005, -0.0, float("inf")))
        row = Row(random.randrange(-5, 1 << random.randrange(64)), key, value, random.choice(HEADERS), None, created_s, 0, False)
        assert converter.record(row, 7) == Record(0, 7, key, value, released_headers(row))
