"""A user's program, which runs beside the user's own modules: writes and reads records with the library, and prints what it has imported."""

import json
import sys

from chronik._kafka.client.administration import topics
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records import batch
from chronik._kafka.records.compression import Codec
from chronik._kafka.records.reader import Record

servers, *values = sys.argv[1:]
with Client(parse_servers(servers), 60) as kafka:
    topics.create(kafka, "library", 1, -1, {})
    Producer(kafka, codec=Codec.ZSTD).write("library", [Record(0, 1, None, value.encode()) for value in values])
    read = [record.value.decode() for found in Reader(kafka, "library", [0]).read({0: 0}, follow=False) for _, record in found]

report = {
    "values": read,
    "packages": sorted({name.partition(".")[0] for name in sys.modules}),
    "path": sys.path,
    "loader": type(batch.__spec__.loader).__name__,
}
report["own_modules"] = [__import__(name).MINE for name in ("client", "broker", "cli")]
print(json.dumps(report))
