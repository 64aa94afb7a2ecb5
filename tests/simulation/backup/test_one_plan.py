"""A dry run and a real run of a restore take their answers, and the task, from the same plan. Whole nodes in the simulator."""

import pytest
from msgspec.structs import replace

from broker.metadata.tasks import DONE
from broker.node.administration import topic_restore
from broker.restores.plan.plan import plan_restore
from tests.simulation.backup.replacements import TOPIC, Replacements
from tests.simulation.workloads import WORKLOADS, run_seed

MARK = "a remark that only the plan has"


class BothRuns(Replacements):
    def prepare(self):
        """Three records are in the backup, and three came later."""
        self._end_faults()
        self._create(1)
        self._write(0)
        self._back_up()
        self._write(0)

    def request(self, **fields):
        return self._call(lambda node: node._operations.restores.start(topic=TOPIC, **fields))


@pytest.mark.parametrize(("flags", "offsets"), [({"name": "copy"}, 3), ({"replace": True}, 3), ({"replace": True, "keep_later": True}, 6)])
def test_a_dry_run_shows_the_plan_that_a_real_run_submits(monkeypatch, flags, offsets):
    plans = []

    def marked_plan(facts):
        plan = plan_restore(facts)
        plans.append(plan._replace(remarks=[*plan.remarks, MARK]))
        return plans[-1]

    class Scene(BothRuns):
        def steps(self):
            self.prepare()
            names = set(self._image().topics)
            shown = self.request(dry_run=True, **flags)
            assert (set(self._image().topics), self._image().tasks) == (names, {})

            started = self.request(**flags)
            task_id = int(started.pop("task"))
            previewed, submitted = plans
            assert started == {key: shown[key] for key in started} == previewed.summary() == submitted.summary()
            assert (started["offsets"], started["remarks"][-1]) == (offsets, MARK)

            self._wait("the task", lambda: task_id in self._image().tasks)
            stored = self._image().tasks[task_id].restoration
            assert replace(stored, replaced_id=b"") == previewed.operation(stored.topic_id, 0).restoration
            self._wait("its end", lambda: self._image().tasks[task_id].state == DONE)
            assert len(self._read_committed(self._partition(shown["name"]))[1]) == offsets

    monkeypatch.setattr(topic_restore, "plan_restore", marked_plan)
    monkeypatch.setitem(WORKLOADS, "replacements", Scene)
    run_seed(0, "replacements")
    assert len(plans) == 2
