"""Quotas change while nodes are killed, and each start advertises another port. Afterwards every node has the last of both."""

from dataclasses import replace

import pytest

from broker.config import ListenerConfig
from broker.metadata.operations.quotas import AlterQuotas, QuotaChange
from chronik._kafka.security.quotas import FETCH, PRODUCE, USER
from tests.simulation.scheduler import SECOND_US
from tests.simulation.seeds import SEEDS
from tests.simulation.whole.delegator import Delegator


class Limiter(Delegator):
    def __init__(self, seed):
        super().__init__(seed)
        self.ports = {}
        for process in self.cluster.nodes.values():
            process.configure = self._with_listeners

    def _with_listeners(self, config):
        port = self.random.randrange(30_000, 32_000)
        self.ports[config.node_id] = {"IN": 9092, "OUT": port}
        return replace(config, listeners=(ListenerConfig("IN", "in", 9092, "in"), ListenerConfig("OUT", "out", 9094, "out", port, position=1)))

    def _state(self, image):
        quotas = {(entity, key): rate for entity, rates in image.quotas.items() for key, rate in rates.items()}
        return quotas, {node: {one.name: one.port for one in broker.listeners} for node, broker in image.brokers.items()}

    def _change(self):
        quotas = {}
        for number in range(1, 40):
            entity, key = ((USER, self.random.choice(("ann", "bob", None))),), self.random.choice((PRODUCE, FETCH))
            rate = quotas[entity, key] = number * 1e6 if number % 4 else None
            (result,) = self._submit(AlterQuotas((QuotaChange(entity, ((key, rate),)),))).items
            assert not result.error
            self.scheduler.run_until(self.scheduler.now_us + self.random.randrange(SECOND_US))
        return {name: rate for name, rate in quotas.items() if rate}, self.ports


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, SEEDS + 1))
def test_quotas_and_listeners_outlast_kills(seed):
    limiter = Limiter(seed)
    limiter.run()
    assert limiter.cluster.counts["killed"]
