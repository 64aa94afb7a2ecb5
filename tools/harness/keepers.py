"""Finds the process that guards a worker of `chronik run`."""

import psutil


def keeper_of(pid: int) -> psutil.Process:
    """Find the keeper of a worker process by its command line, because it is no child."""
    return next(one for one in psutil.process_iter(["cmdline"]) if f"keeper.py {pid} " in " ".join(one.info["cmdline"] or ()))
