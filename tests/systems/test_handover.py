"""Sockets travel between a node and its gateway, each with its own description. Both ends run in this process."""

import asyncio
import os
import socket

import pytest

from admin_api.handover import WAITING_MAX, Handover
from chronik import _processes as processes
from wal import system


def run(work):
    with asyncio.Runner(loop_factory=system.standard_loop) as runner:
        runner.run(asyncio.wait_for(work(), 120))


async def until(condition):
    while not condition():
        await asyncio.sleep(0.01)


class End:
    def __init__(self, link):
        self.got = []
        self.ended = asyncio.Event()
        self.channel = Handover(link, os.getpid(), lambda *message: self.got.append(message), self.ended.set)

    def send(self, mark, description):
        """The other end can read `mark` from the socket that it gets. Returns the socket's peer."""
        own, other = processes.socket_pair()
        own.sendall(mark)
        with other:
            self.channel.send(other, description)
        return own


@pytest.fixture(params=["as on this system", "with receipts"])
def links(request, monkeypatch):
    if request.param == "with receipts":
        monkeypatch.setattr(processes, "LINUX", False)
    return processes.socket_pair()


def test_messages_of_any_size_keep_their_sockets_in_both_directions(links):
    sizes = [1, 300_000, 2, 70_000, *range(3, 30)]

    async def work():
        ends = [End(link) for link in links]
        sent = [asyncio.to_thread(end.send, b"%d" % size, b"x" * size) for size in sizes for end in ends]
        peers = await asyncio.gather(*sent)
        await until(lambda: all(len(end.got) == len(sizes) for end in ends))
        for connection, description in ends[0].got + ends[1].got:
            with connection:
                connection.settimeout(60)
                assert int(connection.recv(100)) == len(description)
        for peer in peers:
            with peer:
                peer.setblocking(False)
                assert await asyncio.get_running_loop().sock_recv(peer, 1) == b"", "no copy stays open"
        ends[0].channel.close()
        await ends[1].ended.wait()
        with socket.create_server(("127.0.0.1", 0)) as late, pytest.raises(ConnectionError):
            ends[1].channel.send(late, b"late")

    run(work)


def test_a_process_that_takes_nothing_congests_the_link_and_then_gets_all_in_one_turn(links):
    async def work():
        sender = End(links[0])
        count = 0
        while not sender.channel.is_congested:
            sender.send(b"", b"x" * 2000).close()
            count += 1
        assert WAITING_MAX <= count < 1000
        receiver = End(links[1])
        while not receiver.got:
            await asyncio.sleep(0)
        assert len(receiver.got) > 1
        await until(lambda: len(receiver.got) == count and not sender.channel.is_congested)
        for connection, _ in receiver.got:
            connection.close()
        sender.channel.close()
        await receiver.ended.wait()

    run(work)


def test_the_event_loop_watches_more_sockets_than_select_takes():
    async def work():
        system.raise_descriptor_limit()
        loop = asyncio.get_running_loop()
        pairs = [processes.socket_pair() for _ in range(600)]
        readable = asyncio.Queue()
        for number, (own, _) in enumerate(pairs):
            loop.add_reader(own, lambda own=own, number=number: readable.put_nowait((number, own.recv(1))))
        for number in (599, 0):
            pairs[number][1].sendall(b"x")
            assert await readable.get() == (number, b"x")
        for own, other in pairs:
            loop.remove_reader(own)
            own.close()
            other.close()

    run(work)
