"""The commands of `chronik`: their summaries, their order in the help, and the program that has each.

The programs cannot be asked, because they are slow to import, and a light installation lacks their libraries. A test compares them with this file.
"""

from __future__ import annotations

SECTIONS = {
    "Applications": {
        "dev": "Run a local cluster of three nodes.",
        "run": "Run the handlers of an application.",
        "outbox": "Send values from a database's transactions.",
    },
    "Everyday": {
        "topic": "Manage topics.",
        "produce": "Write one record for each line.",
        "consume": "Print the committed records of a topic.",
        "sql": "Query topics as tables.",
        "export": "Copy the new records of a topic to a Delta table.",
        "jobs": "Find and repair the jobs of a queue.",
        "schedules": "List schedules, and run or remove one.",
        "group": "Manage consumer groups and offsets.",
        "lag": "Show how far consumer groups are behind.",
        "schema": "Manage the schemas of the schema registry.",
        "config": "Manage settings, and check a node's configuration.",
        "context": "Keep addresses of clusters by name.",
        "console": "Print a link that logs you in to the console.",
    },
    "Health": {
        "status": "Summarize the cluster.",
        "health": "Show health with reasons.",
        "doctor": "Find what is wrong, and how to repair it.",
        "top": "Show the load of all nodes, live.",
        "nodes": "Show address, role and health of each node.",
        "partitions": "Show leader and replicas of partitions.",
        "replication-status": "Show the lag of each node.",
        "wait-sync": "Wait until all replicas are in sync.",
    },
    "Access": {
        "user": "Manage the users that can log in.",
        "acl": "Manage ACLs: who may do what.",
        "token": "Manage delegation tokens.",
        "quota": "Manage quotas: how much each client may use.",
    },
    "Backup and migration": {
        "backup": "List, make and restore backups in the bucket.",
        "remote": "Show and verify tiered topics and the backup.",
        "mirror": "Copy another cluster, with every offset kept.",
    },
    "The node on this machine": {
        "start": "Start one node.",
        "certificates": "Make the certificates of a cluster.",
        "version": "Print version, protocols and, if known, revision.",
        "debug": "Inspect the files of a stopped or running node.",
        "admin": "Repair a stopped node.",
        "remove-lost-node": "Remove a lost node from groups of two voters.",
    },
    "Nodes": {
        "rolling-restart": "Restart nodes one after the other.",
        "upgrade": "Show and finalize an upgrade.",
        "rebalance": "Spread replicas, data and leaders evenly.",
        "reassign": "Move partitions to other nodes.",
        "task": "Show and cancel long work of the cluster.",
        "add-voter": "Wait until a new node has joined and votes.",
        "decommission": "Move all data of a node away, then remove it.",
        "unregister": "Remove a stopped node for good.",
        "remove-voter": "The same as `unregister`.",
        "transfer-leadership": "Move leadership to another node.",
        "step-down": "Move the metadata's leadership away.",
    },
    "Performance": {
        "bench": "Measure how long writing takes.",
        "latency-breakdown": "Show where the time of requests goes.",
        "trace-request": "Follow one record to the disks of all nodes.",
        "profile": "Show what a node uses its CPU for.",
        "memory-stats": "Show what the memory of a node is used for, with advice.",
        "disk-stats": "Show the time that flushes to disk take.",
        "ping-peers": "Show the round-trip time to the other nodes.",
    },
    "Troubleshooting": {
        "term": "Print the Raft term of the metadata.",
        "connectivity-test": "Check the connections between all nodes.",
        "snapshot-status": "Show the newest snapshot of the metadata.",
        "dump-state": "Print the state of a Raft group as JSON.",
        "debug-state": "Show what a Raft group waits for.",
        "snapshot": "Write a snapshot of the metadata.",
        "set-log-level": "Change log levels until the next start.",
        "verify-data": "Check the files of a node for damage.",
        "collect-diagnostics": "Save the state of all nodes in one archive.",
        "force-new-cluster": "Show how to continue with one node.",
        "rejoin": "Say whether a node has joined its cluster.",
        "clear-pending-requests": "Show how many requests wait on a node.",
        "clear-pending-config-change": "Cancel running moves of replicas.",
    },
}
COMMANDS = {name: summary for section in SECTIONS.values() for name, summary in section.items()}

APPLICATION_COMMANDS = ("run", "outbox")
SERVER_COMMANDS = ("dev", *SECTIONS["The node on this machine"])
"""All that are in neither list belong to `kraft-ctl`, which shares `config` with the server."""
SERVER_CONFIG_ACTIONS = ("check", "print")
CTL_CONFIG_ACTIONS = ("show", "set", "unset")
INNER_COMMANDS = {"wal-dump": "debug", "wal-verify": "debug", "wal-stats": "debug", "force-membership": "admin"}
"""Commands that users look for at the top level, with their group."""
HOW_TO_STOP = (
    "Ctrl-C or SIGTERM stops `chronik dev`, `chronik start` and `chronik run` cleanly, and an installed node stops with its service or container"
)

_HEAD = """\
Usage: chronik [OPTIONS] COMMAND [ARGS]...

  Runs and manages a Kafka-compatible broker, and applications on it.

Options:
  --version             Print the version and exit.
  --install-completion  Install completion for the current shell.
  --show-completion     Print that completion instead.
  -h, --help            Show this message and exit."""
_FOOT = "Begin with `chronik dev`. `chronik COMMAND --help` shows a command's flags."


def help_text() -> str:
    lines = [_HEAD]
    for title, section in SECTIONS.items():
        width = max(map(len, section))
        lines += ["", f"{title}:"]
        lines += [f"  {name:<{width}}  {summary}" for name, summary in section.items()]
    return "\n".join([*lines, "", _FOOT])
