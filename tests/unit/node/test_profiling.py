"""CPU profiles, with a script in place of py-spy."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from broker.node.administration import profiling
from broker.node.administration.profiling import Profiler
from broker.refused import Refused

WORKS = """trap 'echo "<svg/>" > "$5"; exit 0' INT
while :; do sleep 0.01; done"""
FAILS = "echo 'Error: Permission denied' >&2; exit 1"


def use(script: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Install the script beside the Python that runs the node."""
    program = folder / "py-spy"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    monkeypatch.setattr(profiling.sys, "executable", str(folder / "python"))


async def test_a_profile_is_ended_once_and_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use(WORKS, tmp_path, monkeypatch)
    profiler = Profiler()
    await profiler.start()
    with pytest.raises(Refused, match="a profile is running"):
        await profiler.start()
    with pytest.raises(Refused, match="still running"):
        profiler.flamegraph()
    size, refused = await asyncio.gather(profiler.stop(), profiler.stop(), return_exceptions=True)
    assert size == len(profiler.flamegraph()) and isinstance(refused, Refused)


async def test_a_profiler_that_may_not_read_our_memory_is_reported_at_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use(FAILS, tmp_path, monkeypatch)
    monkeypatch.setattr(profiling, "FAILS_WITHIN_S", 60)
    with pytest.raises(Refused, match="py-spy failed: Error: Permission denied"):
        await Profiler().start()


async def test_a_missing_profiler_is_named_and_found_once_it_is_installed(tmp_path, monkeypatch):
    profiler = Profiler()
    with monkeypatch.context() as without, pytest.raises(Refused) as refused:
        without.setenv("PATH", str(tmp_path))
        without.setattr(profiling.sys, "executable", "/my env/python")
        await profiler.start()
    assert refused.value.hint.endswith("'/my env/python' -m pip install py-spy")
    use(WORKS, tmp_path, monkeypatch)
    await profiler.start()
    assert await profiler.stop()
