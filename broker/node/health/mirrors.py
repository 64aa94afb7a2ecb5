"""Problems and metrics of mirrors. A node reports the partitions that it leads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from broker.metrics import COUNTER, GAUGE, Family, Sample
from broker.mirror.running import LAGGING_MS, PATIENCE_MS, RunningMirror
from broker.mirror.status import State, by_topic, texts_of
from broker.node.health.problems import DEGRADED, Problem


def mirror_problems(mirrors: Mapping[str, RunningMirror], node: int) -> Iterator[Problem]:
    for name, running in mirrors.items():
        partitions = running.partitions()
        waiting = texts_of((one, one.reason) for one in partitions if one.state is State.WAITING and (one.lag_ms or 0) > PATIENCE_MS)
        behind = f"the copy has been behind the source for more than {LAGGING_MS // 1000} s"
        found = {
            "mirror_stopped": texts_of((one, one.reason) for one in partitions if one.state is State.STOPPED),
            "mirror_failing": waiting + [text for job in running.jobs for text in job.lasting_problems],
            "mirror_gap": running.gaps(),
            "mirror_lagging": texts_of((one, behind) for one in partitions if one.state is State.COPYING and (one.lag_ms or 0) > LAGGING_MS),
        }
        for code, texts in found.items():
            if texts:
                yield Problem(code, DEGRADED, f"mirror {name}: {texts[0]}", f"see chronik mirror status {name}, and docs/guides/mirrors.md", node)


def mirror_families(mirrors: Mapping[str, RunningMirror]) -> Iterator[Family]:
    lags, times, states, sizes = [], [], [], []
    for name, running in mirrors.items():
        partitions = running.partitions()
        for topic, found in by_topic(partitions).items():
            labels = {"mirror": name, "topic": topic}
            lags.append(Sample(labels, sum(one.lag or 0 for one in found)))
            times.append(Sample(labels, max(one.lag_ms or 0 for one in found) / 1000))
        states += [Sample({"mirror": name, "state": state.value}, count) for state, count in Counter(one.state for one in partitions).items()]
        sizes.append(Sample({"mirror": name}, running.fetcher.copied_bytes))
    yield Family("chronik_mirror_lag_records", GAUGE, "Offsets of the source that the copies lack (reported by their leaders).", tuple(lags))
    yield Family("chronik_mirror_lag_seconds", GAUGE, "Time since the copies last had everything (reported by their leaders).", tuple(times))
    yield Family("chronik_mirror_partitions", GAUGE, "Mirrored partitions that this node leads, by state.", tuple(states))
    yield Family("chronik_mirror_fetched_bytes_total", COUNTER, "Bytes of batches that this node has fetched from the source.", tuple(sizes))
