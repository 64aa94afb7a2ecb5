"""Compares our message definitions and advertised versions with the definitions in Kafka's jar."""

import json
import re
from zipfile import ZipFile

from broker.node.apis import SERVED_APIS
from tools.apis_page import REASONS
from tools.codec import catalogue, kafka_json
from tools.codec.schema import layout_of


def shape(layout):
    return [(one.field.type, one.field.array, one.nullable, one.tag, one.flexible, one.struct and shape(one.struct)) for one in layout.fields]


def compare(jars):
    ours, left_out, unseen = catalogue.load(), [], set(SERVED_APIS)
    with ZipFile(next(jars.glob("kafka-clients-*.jar"))) as jar:
        for name in jar.namelist():
            if not name.endswith("Request.json"):
                continue
            written = json.loads(re.sub(r"(?m)^\s*//.*$", "", jar.read(name).decode()))
            if "broker" not in written.get("listeners", ()):
                continue
            key = written["apiKey"]
            unseen.discard(key)
            for own in ours[key]:
                theirs = kafka_json.parse(jar.read(f"common/message/{own.name}.json").decode())
                first, last = theirs.versions.first, theirs.versions.last
                for version in range(first, last + 1):
                    found, expected = (shape(layout_of(one.root, version, version in one.flexible)) for one in (own, theirs))
                    assert found == expected, f"{own.name} {version} differs"
            if key in SERVED_APIS:
                stable = first, last - written.get("latestVersionUnstable", False)
                assert SERVED_APIS[key].versions == stable, f"Kafka serves the versions {stable} of key {key}"
            else:
                assert key in REASONS, f"key {key} is left out without a reason"
                left_out.append(key)
    assert not unseen, f"the keys {sorted(unseen)} were not compared"
    print(f"    {len(SERVED_APIS)} keys are served in Kafka's versions; not served: {sorted(left_out)}")
