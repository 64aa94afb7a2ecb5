"""The schedule of `application.py`, with its model. Its clock never ticks by itself, so each run is manual, or a tick that is made due."""

from contextlib import contextmanager

from msgspec.structs import replace

from chronik._topics.schedules.states import with_manual_run
from chronik._topics.schedules.store import KEY, TRIES, Store
from tests.integration.jobs.queue_operations import checks

SCHEDULE = "schedule.report"


class Schedule:
    def __init__(self, site, model):
        self._site = site
        self._model = model
        self.newest = None
        """The newest run has this time."""
        self.is_unfinished = False
        self.is_paused = False

    @contextmanager
    def _store(self):
        with self._site.client() as client:
            yield Store(client, SCHEDULE)

    def work(self):
        if self.is_unfinished and self._model.has_workers and not self.is_paused:
            self._model.events[SCHEDULE, 0, KEY.decode()] += [(event, f"run-{self.newest}", 1) for event in ("begin", "end")]
            self.is_unfinished = False

    def difference(self):
        """Once no tick is overdue and no record is a job, no further call can come."""
        if not self._model.has_workers or self.is_paused:
            return None
        with self._store() as store:
            look = store.look()
        if look.state is None or look.state.next_s <= look.now_s or self._site.jobs(SCHEDULE):
            return f"stuck: the schedule has {look}"
        return None

    def run_now(self):
        """As in the console. Each run has a time of its own."""
        due_s = self._model.next_number()
        self._add_run(due_s, lambda look: with_manual_run(look.state, look.end, due_s))

    def make_tick_due(self):
        """The next tick is due within a second, and so after any earlier restore. The workers add its run."""
        with self._store() as store:
            due_s = store.look().now_s + 1
        self._add_run(due_s, lambda look: replace(look.state, offset=look.end, next_s=due_s))

    def _add_run(self, due_s, new_state):
        assert not self.is_unfinished
        with self._store() as store:
            looks = (store.look() for _ in range(TRIES))  # a worker may just be storing the last success
            assert any(store.maybe_change(look, new_state(look)) for look in looks)
        self._site.commands.append(f"(add run-{due_s})")
        self.newest = due_s
        self.is_unfinished = True

    def check_counts(self, output, dropped, repeated):
        """The commands also count the records that are no runs, and the older runs, which no worker calls."""
        said = checks.Toll.said_in(output)
        assert said.dropped >= dropped and said.repeated >= repeated, f"uncounted: the schedule has {dropped=} and {repeated=}\n{output}"
