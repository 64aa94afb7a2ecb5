"""Collects the names that programs rely on, one line each: from the sources of a version, and from its running nodes."""

import json
import re
import subprocess
import sys
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest, ApiVersionsResponse
from tests.integration.support.machine import Machine
from tests.support import forks
from tests.support.processes import wait_until
from tests.support.wire import Wire

NOT_READ = re.compile("profile|flamegraph|trace|live$|{")
"""Routes that take seconds, are no JSON, or need an argument."""
ONLY_WITH_PROBLEMS = re.compile(r"( sent|^output of ).*\.(problems|reasons)\b|chronik_(problems|troubles) label")
"""Names that a healthy node does not show. The fields are recorded from their schema instead."""
KAFKA_COMMANDS = (
    "topic list",
    "topic describe orders",
    "group list",
    "group describe billing",
    "config show topic orders",
    "consume orders --last 1",
)
ADMIN_COMMANDS = ("status", "health", "nodes", "partitions", "replication-status", "term", "disk-stats", "memory-stats", "snapshot-status")
BUCKET_COMMANDS = ("remote status", "upgrade status")
"""They came with 0.3.0, the first release whose recording has a bucket."""
BACKUP_COMMANDS = ("backup list",)
"""It came with 0.4.0."""


def output_of(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert done.stdout, done.stderr
    return done.stdout


def declared(sources):
    return set(output_of(sys.executable, "-P", Path(__file__).with_name("declared.py"), sources).splitlines())


def fields(path, value):
    """The paths of all fields. Keys that are data, such as node ids, count as `*`."""
    if isinstance(value, list):
        for item in value:
            yield from fields(f"{path}[]", item)
    elif isinstance(value, dict):
        for key, item in value.items():
            below = f"{path}.{key if re.fullmatch('[a-z][a-zA-Z0-9_]*', key) else '*'}"
            yield below
            yield from fields(below, item)


def described(path, schema, schemas):
    """The same for a schema of OpenAPI."""
    schema = schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    for one in schema.get("anyOf", ()):
        yield from described(path, one, schemas)
    if "items" in schema:
        yield from described(f"{path}[]", schema["items"], schemas)
    for name, one in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from described(f"{path}.{name}", one, schemas)


def served_over_http(port_name, get):
    """`get(path)` returns status and body."""
    api = json.loads(get("/openapi.json")[1])
    schemas = api.get("components", {}).get("schemas", {})
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            route = f"{port_name} {method.upper()} {path}"
            yield route
            yield from (f"{route} ?{one['name']}" for one in operation.get("parameters", ()))
            for part, body in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
                if part == "request" or part.startswith("2"):
                    yield from described(f"{route} {part}", body.get("content", {}).get("application/json", {}).get("schema", {}), schemas)
        if "get" in methods and not NOT_READ.search(path):
            status, body = get(path)
            if status == 200 and body.startswith(("{", "[")):
                yield from fields(f"{port_name} GET {path} sent", json.loads(body))
    for family in text_string_to_metric_families(get("/metrics")[1]):
        yield f"{port_name} metric {family.name} {family.type}"
        yield from (f"{port_name} metric {family.name} label {label}" for sample in family.samples for label in sample.labels)


def served(cluster):
    found = {name for node in cluster.nodes.values() for name in served_over_http("admin", node.get)}
    with Wire(cluster.nodes[1].kafka) as wire:
        apis = wire.send(ApiVersionsRequest(), ApiVersionsResponse, 0).api_keys
    return found | {f"kafka key {api.api_key} version {version}" for api in apis for version in range(api.min_version, api.max_version + 1)}


def supervised(sources, folder):
    """The names on the port of a supervisor, without the metrics of its workers."""
    machine = Machine(folder, 2, PYTHONPATH=str(sources))
    machine.start()
    try:
        wait_until("the workers", lambda: machine.get("/health")[0] == 200)
        return {name for name in served_over_http("supervisor", machine.get) if " metric " not in name or " metric chronik_worker" in name}
    finally:
        machine.supervisor.terminate()
        machine.supervisor.wait(60)


def printed(sources, cluster):
    """The fields in the JSON output of kraft-ctl."""
    found = set()
    program = forks.command("kraft-ctl") if sources == forks.ROOT else [sys.executable, "-P", sources / "chronik" / "ctl.py"]
    has_bucket = "CHRONIK_REMOTE_URL" in cluster.nodes[1].environment
    keeps_backups = has_bucket and (sources / "cli/ctl/backup.py").is_file()
    for command in (*KAFKA_COMMANDS, *ADMIN_COMMANDS, *(BUCKET_COMMANDS if has_bucket else ()), *(BACKUP_COMMANDS if keeps_backups else ())):
        where = ("-b", cluster.bootstrap) if command in KAFKA_COMMANDS else ("--admin", f"127.0.0.1:{cluster.nodes[1].admin}")
        text = output_of(*program, *command.split(), *where, "--format", "json")
        found.update(fields(f"output of kraft-ctl {command}: ", json.loads(text)))
    return found
