"""Compatibility with data directories of earlier versions, byte for byte as those versions wrote them."""

from __future__ import annotations

from base64 import b64decode
from random import Random
from zlib import decompress

import pytest
from crc32c import crc32c

from chronik._base.errors import DataDirectoryError
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import GROUP, add, flush, open_store, payloads, settle
from wal.api import AppliedState
from wal.checkpoints.checkpoint import CHECKPOINT_VERSION, Checkpoint, load_checkpoint, pack_checkpoint
from wal.filesystem import write_durably

VERSION_1 = {
    "/d/checkpoint_000000000001": "eNpz9gjyc/YOCGFkYGB4MGO2OAcDBJx+ZXR+OiNIdMIEAKKOCQA=",
    "/d/checkpoint_000000000002": (
        "eNpz9gjyc/YOCGFkYGDY5OztYccAAenOAkrTmRgZmRgn3mEQXlqSX5CZfESAgZGJmYWVjZ2Dk4ubh5ePn3kCSN8EZiZG9omTGI6wleWXpBYVMzIcWnBgAgAf+BOj"
    ),
    "/d/format": "eNpz9gjyc3EMcWRkgICvG1OVvCK2T5z+lIERAGDwB9s=",
    "/d/journal/journal_1": (
        "eNrt2b1LVXEYB/Dzcu/V0hIERRr7A5obGgQJVPIiviEuBSHUpKiI7kI4KBhOiYNbS4g0BHInHdQ1Al+m298QzXWOdqF78noP5ODw+RwefvDA73"
        "n4jV9OX/9IeXCk/CIM0i+4rNTPvenHg5NfNraTRiG4XnWr2DqUnE8q+2O7Lx+Nh6U/98MoLhRLLa337re1P3jYEQeNFYOFmdm3rxdnFqbn5nuT"
        "xvnRytTVjMbD0n7LNcPeJFX69P7dWXlzOQzDG++HmbvR1RHmqXTPwdqzpdPnxz3N9kT182tnlLMAAADgNvRl8n+Uyf/DSbNRfp+fO/2QRvbub9"
        "XVywQcB7micDay71SCz82idPSfUTrds31YffW1Ej9ttqf23kL9njhnAQAAwJ3P/3Em/38M/v1VXtPZtf49zdUTA79+nIzOXtyUq+O/8nSpPlcX"
        "chYAAAAAAAAAAAAAAAAAAAAAAAAAAAAAANxZvwGuB0SE"
    ),
}
"""Everything of format version 1; zlib, base64. Entry 2 was replaced in term 2, entry 3 followed; then a checkpoint; then entry 4 of term 3."""


VERSION_2 = {
    "/d/checkpoint_000000000002": (
        "eNpz9gjyc/YOCGFiYGDY5cVUWMwAAWcf816fwcTMzM488Q6D8NKS/ILM5CMCDIxMzCysbOwcnFzcPLx8/MxTpjMyMrCcdWBgYZzOxMrBAWRxME5n5hTgAbJ4"
        "GKez8ErwnzVg4Gdk5WeUmzgZqJifkYFh4iSGI2xl+SWpRcWMDIcWTOI/wlpckliSOoEJAJEUIFA="
    ),
    "/d/checkpoint_000000000003": (
        "eNpz9gjyc/YOCGFiYGB4sWDujzYGCDh17Hf/DGZmZg7miXcYhJeW5BdkJh8RYGBkYmZhZWPn4OTi5uHl42eePJ2JlYPjrAMDB+N0Zk4BHiCLh3E6C68E/1kD"
        "Bn5GVn5GuYmTGRmBTAaGiZMYjrCV5ZekFhVz8B1eMIn/CGtxSWJJ6sSpOI2fyHiICQDDTSb0"
    ),
    "/d/format": "eNpz9gjyc3EMcWRigICvG1OVvCK2T0xp/SEEAGEZCFI=",
    "/d/journal/journal_1": (
        "eNrt200og3EcwPHn/2x7NjMvUZKDw05zkaOUtVqy5KUWcZqiFQc985KLKaXcVrghbk4OUkq54ISTg1IcuDgoyslJYX97HnpmPDl4eer7XZ+e1tIOO+z3e/YX"
        "jcU72+Kd7aoiH4oilFwPW8lgW9/OQsR47lM+drv3+KwQERERERER0b8v+rb/i9f9X83b/zPGPYFC+3+yvvu8I3sNrhykNvtreoRm/L1QXW6P5vUV+YsDJaVl"
        "ri/e36NM6KnhwUl9Ijk2zsdBRERERERE9Cv7vytv/5/5Yv8/3taXI9nr0PVUJLf2f3//JyIiIiIiIqLf3//defv/fEj+Rl94/w80LLWUZ1/QwmsD6dCTLoT4"
        "dP8Xyvv/FpgZZw0EAABwNjkPDA2f9Kbvnq7s5gHVOgeYVxUAADibnAdWqy7Dp9Pr7XbzgHlOwG2dB1wAAMDZ5DywfTjSnKmo3LWbB8w5QLPOA24AAOBsch5o"
        "0GsvgrOxOrt5wGPMAT7rPOABAACOR0RERD9c/vl/8wvYPP+fqs7duC90/l/bb1qU+3uises+2Bpbstvfzfv4fuv+rgEAAGeT88BGa2Iuc1bpt5sHvMYcELDO"
        "A14AAOBsch4ILIdu9PujUbt5wLzHUGqdB3wAAMDxiIiI6I97AQ+MosU="
    ),
    "/d/journal/journal_2": (
        "eNrt3D9IAlEcwPF3puWdelpEREVDIETRYEttFQaVhINQBEG4REGDS2vmJjRE0RSBNYTUEtQSBEFNRXtTUOAaBA4Rbt3lO+jsz7WEHHw/8OWh4g1Ov3fvMD6Z"
        "SiZSyWmPUESDEKJRVL2eLvYk5s630xEhPMZrv/jKV0qvRIwP9t/mtavsTklRqtcQiqfB62ts8qtaIBjSw+Z7ipEqvxeRq6e6qEREROTuzHmgfKCNXF3spJzm"
        "AU3OAS32eUAjIiIi1wcAAAAAAOosXnP+3yTft87/t3qF8Invz/+nxuIV836/96lzNtN/e+10vz8gv9cqV3m/P0BERETuzpwHBvSjmdh4dshpHgjKOaDNPg8E"
        "iYiIyN2Z88Bx8eGscB89dJoHQnIOaLfPAyEiIiJyd+Y8cFPeyBeao61O84Au54AO+zygExERkbsz54HBzb2XWC6bd5oHwnIO6LLPA2EiIiJyfQAA4J/VPv9v"
        "PedvPf+fk3vv757/X1r3940aa2X1+fJj2+79ef8uPl1D52cHAAAAAKCu+3+1Zv9/9Mv+f3ctE1821onH4knmbnjB6fze+t//brnK8/vIHwMAAAAAAAAAAAAA"
        "AD94ByhZ8aM="
    ),
    "/d/journal/journal_3": "eNrtwQEBAAAAgJD+r+4ICgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAYgAAAAQ==",
    "/d/wal/topic/wal_3_00000002.log": (
        "eNrt2TkKwkAARuGZxKwuEbyBYGGt4AFETKOFdraCYOWC4AEsrMTa5Q5eQRvxBF7DQhs7E41FQEmpgffBY2BO8GdSdVvNdq3ekMIjFTWh6YZp2clUOuOo3pXi"
        "pYkXMzjl824yGPa7y23pIAAAAAAAwH/Leh/15XHlmJ+5RSmlUL+8A8gP7wDK69CIiIgo3vl7oFPoXfN1dxW1B/RgB9jhPaATERFRvPP3wK4zXS/OOTtqDxjB"
        "DkiF94BBRERE8c7fA+Zc3gaX0yhqD7z/E2TCe8AkIiKieLd3hLhvrPFzBlji6x4AAAAAAAC/8wCO3E2b"
    ),
    "/d/wal/topic/wal_3_00000003.log": (
        "eNrt2LFKw0Acx/H/pWnNXWJairj4COLQqWMHK3bRoaIdHJ2cIiK45RmEjB3q6DN0ilvxJQTfoFPpZi7NEohkrIHvB74cHHmAX+58Mr2+ubi8UpJRTsttdw48"
        "bfzgMOy2siublp1ecdpv2/ISPT0+vL59zQQAAAAAAPxvPU9ksbk3aZz8KKXy//2qdwBV8Q7g7A5NREREzc7ugfW7GaXLZFq3B0yxA/rlPWCIiIio2dk94H6f"
        "3EWnq8+6PeAXO+CovAd8IiIianZ2D5yFH7eDcTys2wNBsQOOy3sgICIiomaXdkW2c/2czwAtf+4BAAAAAACwP78ZGG5R"
    ),
    "/d/wal/topic/wal_3_00000004.log": (
        "eNrt2L8KQWEch/Hf6xz/nXMog2R1AbgEiYWByWwyMSibbKcMbkCxSBksbkGxWkzKJSh34BzOouisTj2fenrr7b2Ab2+10W51avWmEocKaXo4Eo3FE8mUYVqa"
        "c6U7GfKW8073bVhGg2G/160cVgIAAAAAAP5bOiay3Vz3y0txrZQS7cc/gPryDxB6HwYREREFO3cPnB4ze5kpZv32gOntgPznHjCJiIgo2Ll7oDxf3EvTie23"
        "ByxvBxQ+94BFREREwe4cFTnubuPXDIjLzz0AAAD+1xOZrmxT"
    ),
}
"""Everything of format version 2, encoded as above. Entries 5–15 are in three segments, entry 16 is in the journal; the log begins at entry 8."""


def restore(files: dict[str, str]) -> MemoryFileSystem:
    fs = MemoryFileSystem(Random(1))
    for path, data in files.items():
        fs.mkdir(path.rpartition("/")[0])
        write_durably(fs, path, decompress(b64decode(data)))
    return fs


def test_a_directory_of_version_1_opens_and_accepts_writes() -> None:
    fs = restore(VERSION_1)
    store = open_store(fs)
    log = store.groups[GROUP]
    assert [payload[:4] for payload in payloads(log)] == [bytes((0, 0, 0, index)) for index in (1, 2, 3, 4)]  # type: ignore[arg-type]
    assert (log.hard_state, log.quarantined, log.term_runs()) == ((1, 7), "", [(1, 1, 0), (2, 2, 2), (3, 4, 6)])
    add(log, 1, 40, term=3)  # type: ignore[arg-type]
    flush(store)
    store._checkpoints.wanted = True
    settle(store)
    found = load_checkpoint(fs, "/d").checkpoint
    assert found is not None and found.version == CHECKPOINT_VERSION
    assert fs.open("/d/format").pread(10, 0)[8:] == b"\x02\0", "a program that knows version 1 only must refuse the directory now"
    fs.crash(Random(1), "none")
    assert open_store(fs).groups[GROUP].last_index == 5


def test_segments_of_version_2_are_deleted_once_a_later_one_begins_with_a_state() -> None:
    fs = restore(VERSION_2)
    store = open_store(fs)
    log = store.groups[GROUP]
    assert [payload[:4] for payload in payloads(log, 8)] == [bytes((0, 0, 0, index)) for index in range(8, 17)]  # type: ignore[arg-type]
    assert [(segment.created_ms, segment.state_bytes) for segment in log.segments()] == [(-1, 0)] * 3
    log.release(30)
    settle(store)
    assert log.first_index == 8, "no replica could begin with these segments"
    log.advance_commit(16)
    log.capture_state = lambda: AppliedState(16, b"state")
    assert log.start_segment(AppliedState(16, b"state"))
    log.release(32)
    settle(store)
    assert [name for name in fs.list("/d/wal/topic") if name.endswith(".log")] == ["wal_3_00000005.log"]
    fs.crash(Random(1), "none")
    log = open_store(fs).groups[GROUP]
    assert (log.quarantined, log.first_index, log.last_index) == ("", 17, 16)


def test_a_checkpoint_of_a_newer_version_is_refused() -> None:
    """The previous checkpoint may lack acknowledged records."""
    fs = restore(VERSION_1)
    data = bytearray(pack_checkpoint(Checkpoint(3, 1, 1, 0, 0, [], [])))
    data[8] = CHECKPOINT_VERSION + 1
    with_crc = bytes(data[:24]) + crc32c(data[:24]).to_bytes(4, "little") + bytes(data[28:])
    write_durably(fs, "/d/checkpoint_000000000003", with_crc)
    with pytest.raises(DataDirectoryError, match="checkpoint version 5 is not known"):
        open_store(fs)
