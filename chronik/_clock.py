"""The clocks of the client library. They keep running in a test that freezes time, where no timeout would ever end.

freezegun replaces every name that refers to a function of `time`, but does not look into a partial.
The pytest plugin imports this module before any test.
"""

import time
from functools import partial

monotonic = partial(time.monotonic)
wall_time = partial(time.time)
