"""The files at each moment of one run at which power can fail. Cheaper than a run of its own up to each moment."""

from copy import copy, deepcopy
from random import Random

from tests.simulation.files import SimFileSystem


class _Watched(SimFileSystem):
    """Calls `before_change` where a `SimFileSystem` would burn its fuse."""

    before_change = None

    def burn(self):
        if self.before_change is not None:
            self.before_change()


def moments(work, state=None, first=0, step=1):
    """Run `work(files)`. Returns (number, files, state) before each `step`th change from `first` on, as copies. The caller crashes them."""
    source = Random(1)
    files = _Watched(source)
    found = []
    number = 0

    def note():
        nonlocal number
        if number >= first and (number - first) % step == 0:
            stopped = deepcopy(files, {id(source): copy(source)})  # not number by number
            stopped.before_change = None
            found.append((number, stopped, deepcopy(state)))
        number += 1

    files.before_change = note
    work(files)
    return found
