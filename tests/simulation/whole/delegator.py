"""An operator who creates, renews and expires delegation tokens while nodes are killed."""

from broker.metadata.operations.tokens import CreateToken, SetTokenExpiry
from broker.security.delegation import DelegationToken
from chronik._kafka.errors import ErrorCode, KafkaError
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.operator import Operator

FAR_MS = 2**60


class Delegator(Operator):
    def run(self):
        nodes = self.cluster.nodes.values()
        self.scheduler.after_event = self.cluster.invariants.after_event
        try:
            for process in nodes:
                process.start()
            self._wait("all nodes", lambda: all(one.serving for one in nodes))
            self.kill_until_us = self.scheduler.now_us + 100 * SECOND_US
            self._kill_sometimes()
            expected = self._change()
            self.kill_until_us = 0
            self._wait("the state", lambda: all(one.serving and self._state(one.image) == expected for one in nodes))
            for process in nodes:
                process.crash("random")
                process.start()
            self._wait("the state after a restart", lambda: all(one.serving and self._state(one.image) == expected for one in nodes))
        finally:
            for process in nodes:
                process.clock.alive = False

    def _state(self, image):
        return {name: token.expiry_ms for name, token in image.tokens.items()}

    def _change(self):
        expiries = {}
        for number in range(30):
            name = str(number)
            self._submit(CreateToken(DelegationToken(name, "ann", "ann", (), 0, FAR_MS, FAR_MS, name.encode(), {})))
            expiries[name] = FAR_MS
            chosen = self.random.choice(sorted(expiries))
            if number % 2:
                expiries[chosen] = self._submit(SetTokenExpiry(chosen.encode(), "ann", FAR_MS // 2)).value
            else:
                self._submit(SetTokenExpiry(chosen.encode(), "ann", -1))
                del expiries[chosen]
            self.scheduler.run_until(self.scheduler.now_us + self.random.randrange(SECOND_US))
        return expiries

    def _submit(self, operation):
        """Repeats it while the result is unknown."""
        results = []
        self.cluster.administrator.ask(lambda process: process.node.base.controller.submit(operation, 5_000), results.append)
        self._wait("a result", lambda: bool(results))
        unknown = isinstance(results[0], KafkaError) and results[0].code == ErrorCode.REQUEST_TIMED_OUT
        return self._submit(operation) if unknown else results[0]
