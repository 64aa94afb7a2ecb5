"""Runs the stand-in that a program's name asks for. As with Kafka's tools, every failure exits with 1."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import PurePath

from chronik._kafka.client.errors import ClientError
from cli.output import discard_output

COMMANDS = {
    "kafka-topics": "topics.run",
    "kafka-configs": "configs.run",
    "kafka-acls": "acls.run",
    "kafka-console-producer": "console.produce",
    "kafka-console-consumer": "console.consume",
    "kafka-consumer-groups": "cluster.consumer_groups",
    "kafka-broker-api-versions": "cluster.api_versions",
    "kafka-cluster": "cluster.cluster_id",
    "kafka-metadata-quorum": "cluster.quorum",
    "kafka-storage": "server.storage",
    "kafka-server-start": "server.start",
    "cub": "cluster.ready",
    "ub": "cluster.ready",
}
"""Module and function by name. A module is imported only for its command, because health checks run every few seconds."""


def main(arguments: Sequence[str]) -> int:
    """`arguments`: with the program's name."""
    name = PurePath(arguments[0]).name.removesuffix(".sh")
    try:
        if name not in COMMANDS:
            raise ValueError("this image has no stand-in for it; use the command chronik, or run Kafka's own tool from its image")
        module, function = COMMANDS[name].split(".")
        getattr(import_module(f"cli.standins.{module}"), function)(name, list(arguments[1:]))
        sys.stdout.flush()
    except BrokenPipeError:  # as after `| grep -q`
        discard_output()
    except (ValueError, OSError, ClientError) as error:
        print(f"{name}: error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0
