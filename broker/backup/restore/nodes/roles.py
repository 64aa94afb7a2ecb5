"""The two roles in a restore: the seed with the lowest id leads, and the others follow. Both raise Refusal, and the errors of `machine.EXPECTED`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress

from broker.backup.restore.nodes.creator import Creator
from broker.backup.restore.nodes.deciding import Request
from broker.backup.restore.nodes.failures import Cause, Refusal
from broker.backup.restore.nodes.machine import BEGIN_AGAIN, Machine
from broker.backup.restore.nodes.messages import Failure
from broker.backup.restore.nodes.report import Notices, amount, say
from broker.backup.restore.nodes.seeds import Seeds
from broker.metadata.joining.bootstrap import ClusterInfo

ASK_SEEDS_S = 1.0
TELL_S = 3.0
"""How long a node that has ended or failed waits for the creator to ask."""
ANSWER_S = 0.05
"""For its last answer to leave."""


async def lead(machines: Sequence[Machine], request: Request) -> None:
    """`machines`: that of the creator, and those of the other seeds in this process."""
    if machines[0].failure is not None:
        raise _refusal(machines[0].failure)
    all_seeds = [Seeds(machine) for machine in machines]
    async with AsyncExitStack() as stack:
        for seeds in all_seeds:
            await stack.enter_async_context(seeds.connected())
        await Creator(machines[0], all_seeds[0], request).run()


async def follow(machine: Machine) -> None:
    """Serve the creator's orders until the last one, or until there is a cluster to join."""
    config = machine.config
    seeds = Seeds(machine)
    creator = min(seeds.others, default=config.node_id)
    notices = Notices()
    async with seeds.connected():
        while not machine.has_ended:
            answers = await seeds.infos()
            clusters = {answer.cluster_id for answer in answers.values() if isinstance(answer, ClusterInfo) and answer.cluster_id}
            machine.collect()
            if machine.plan is None and (clusters or not answers):
                say("Nothing is downloaded, because the cluster exists; this node joins it.")
                return
            if machine.plan is not None and clusters - {machine.plan.cluster_id}:
                text = f"{config.data_dir} has an unfinished restore, but the other seeds have another cluster"
                raise Refusal(Cause.DATA_DIRECTORY, f"{text}; empty the directory to join it")
            if machine.failure is not None:
                break
            leader = answers[creator]
            is_led = isinstance(leader, ClusterInfo) and leader.restoring
            advice = f"if it has lost its disk, {BEGIN_AGAIN}" if clusters else f"start that node with {machine.wanted.flags}"
            notices.waiting([] if is_led else [f"node {creator} leads it; {advice}"])
            if machine.done_bytes < machine.total_bytes:
                notices.progress(f"Restoring: this node has {amount(machine.done_bytes, machine.total_bytes)}")
            await _wait(seeds.told, ASK_SEEDS_S)
        await _wait(seeds.told, TELL_S)
        await asyncio.sleep(ANSWER_S)
    if machine.failure is not None:
        raise _refusal(machine.failure)


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(event.wait(), seconds)


def _refusal(failure: Failure) -> Refusal:
    return Refusal(Cause(failure.exit_code), failure.text)
