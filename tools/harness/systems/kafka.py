"""Apache Kafka in KRaft mode: three combined nodes (broker and controller) with default settings, except for replication.

Heap and garbage collector are those of Kafka's start script.
"""

from __future__ import annotations

import base64
import subprocess
import uuid
from collections.abc import Sequence

from tools.harness import jars
from tools.harness.systems.base import StartError
from tools.harness.systems.processes import ProcessSystem

HEAP = ("-Xms1g", "-Xmx1g")
COLLECTOR = ("-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent")
LOGGING = """\
status = ERROR
appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = [%d] %p %m (%c)%n
rootLogger.level = WARN
rootLogger.appenderRef.out.ref = out
"""


class Kafka(ProcessSystem):
    name = "kafka"
    ports_per_node = 3  # clients, controllers, brokers

    def peer_ports(self, node: int) -> Sequence[int]:
        return self.ports[node][1:3]

    def prepare(self) -> None:
        jars.fetch()
        cluster = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        formatting = []
        for node in self.ports:
            (self.node_directory(node) / "log4j2.properties").write_text(LOGGING)
            self.write_properties(node)
            arguments = ("format", f"--cluster-id={cluster}", "--config", str(self.properties_file(node)))  # an id can begin with "-"
            command = jars.java("kafka.tools.StorageTool", *arguments, options=("-XX:TieredStopAtLevel=1", *self._logging(node)))
            formatting.append(self._children.start(command, output=subprocess.PIPE))
        for process in formatting:
            output, _ = process.communicate(timeout=60)
            self._children.kill(process)
            if process.returncode:
                raise StartError(f"kafka.tools.StorageTool exited with {process.returncode}: {output.decode(errors='replace')[-800:]}")

    def _logging(self, node: int) -> tuple[str, ...]:
        return (f"-Dlog4j2.configurationFile={self.node_directory(node) / 'log4j2.properties'}",)

    def command(self, node: int) -> list[str]:
        options = (*HEAP, *COLLECTOR, "-Djava.awt.headless=true", *self._logging(node))
        return jars.java("kafka.Kafka", str(self.properties_file(node)), options=options)

    def about(self) -> dict[str, str]:
        found = subprocess.run(["java", "-version"], capture_output=True, text=True, check=False).stderr.splitlines()
        durability = "page cache of all in-sync replicas, no fsync"
        return {"version": jars.VERSION, "jvm": found[0] if found else "unknown", "options": " ".join((*HEAP, *COLLECTOR)), "durability": durability}
