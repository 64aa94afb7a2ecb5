"""Processes are watched and stopped with and without a pidfd."""

import errno
import subprocess
from unittest.mock import Mock

import pytest

from supervisor.process import WorkerProcess


@pytest.mark.parametrize("taken_over", [False, True])
@pytest.mark.parametrize("pidfd", ["as it is", "missing", "refused"])
async def test_the_end_of_a_process_is_noticed(monkeypatch, pidfd, taken_over):
    if pidfd == "missing":
        monkeypatch.delattr("os.pidfd_open", raising=False)
    elif pidfd == "refused":
        monkeypatch.setattr("os.pidfd_open", Mock(side_effect=OSError(errno.ENOSYS, "not implemented")), raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = WorkerProcess(child.pid, None if taken_over else child)
        assert not process.ended.is_set()
        assert await process.stop(60)
        assert process.exit_code == (None if taken_over else 143)
    assert await process.stop(60)
    with pytest.raises(ProcessLookupError):
        WorkerProcess(child.pid)
