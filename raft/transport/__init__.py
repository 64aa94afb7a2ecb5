"""gRPC between nodes. `network` connects the parts."""

import os

# Must be set before grpc is imported. Forked processes do not use grpc, and its fork handlers would print a line for each subprocess.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
# Without this, grpc writes lost connections to stderr in its own format; the sessions log them anyway. Its errors are still shown.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
# Use grpc's older poller instead of its event engine. It uses fewer threads: a quarter less CPU per message, and less than half the latency on
# loopback (docs/adr/0041).
os.environ.setdefault("GRPC_EXPERIMENTS", "-event_engine_client,-event_engine_listener")


def drop_removed_switch() -> None:
    """gRPC reads its switches at its first use, and prints an error for one that it no longer has."""
    import grpc

    if [int(part) for part in grpc.__version__.split(".")[:2]] >= [1, 86]:
        os.environ["GRPC_EXPERIMENTS"] = os.environ.get("GRPC_EXPERIMENTS", "").replace(",-event_engine_listener", "")
