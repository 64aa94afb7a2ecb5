"""Stand-ins for workers, and short pauses between polls."""

import logging
from pathlib import Path

import pytest

from tests.unit.supervisor.stand_in import StandIns


@pytest.fixture
def stand_ins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> StandIns:
    caplog.set_level(logging.INFO, "chronik_server")
    for name in ("worker.POLL_S", "worker.LEAVING_S", "cluster.POLL_S"):
        monkeypatch.setattr(f"supervisor.{name}", 0.005)
    return StandIns(tmp_path)
