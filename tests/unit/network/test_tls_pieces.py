"""Large responses over TLS, on real sockets."""

import asyncio
import logging
import random
import struct

import pytest

from broker.network import blocked_by
from broker.network.outbox import PIECE_BYTES, Outbox
from broker.network.request import NEVER_FLEXIBLE, Route
from broker.network.stats import NetworkStats
from tests.support.conditions import until
from tests.unit.network.encrypted import started
from wal.system import tls_context

PARTS = [b"head", b"", *[random.Random(1).randbytes(1_000_003)] * 24, b"tail"]
SIZE = sum(map(len, PARTS))


def test_the_parts_of_a_response_are_encrypted_together():
    outbox, written = Outbox(NetworkStats()), []
    outbox.on_backlog = pytest.fail
    outbox.parts = [bytes([number]) * 500 for number in range(200)]
    whole = b"".join(outbox.parts)
    outbox.size = len(whole)
    outbox.flush(recording_transport(written))
    assert written == [whole]


def recording_transport(written):
    class Transport(asyncio.Transport):
        def write(self, data):
            written.append(data)

        def writelines(self, parts):
            written.extend(parts)

    return Transport()


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
@pytest.mark.parametrize("then", ["reads", "is closed", "resets"])
async def test_a_stalled_client_is_counted_and_little_is_encrypted_for_it(tmp_path, caplog, then):
    authority, listener = await started(tmp_path)
    served = []

    def handle(request):
        served.append(request.connection)
        request.reply_parts(PARTS, SIZE)

    listener.dispatch.__self__.register([Route(1, "Fetch", (0, 3), NEVER_FLEXIBLE, handle, administrative=False)])
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=tls_context(ca_file=str(authority)))
    writer.write(b"".join(struct.pack(">ihhih", 10, 1, 0, number, -1) for number in range(2)))
    await until(lambda: served and served[0].blocked & blocked_by.WRITE, "a full socket")
    (connection,) = served
    assert connection._transport.get_write_buffer_size() < 3 * PIECE_BYTES
    assert listener.stats.unsent_bytes == connection.waits_for_client()[0] == SIZE + 8 <= connection.held_bytes
    if then == "is closed":
        connection.close()
        assert connection._transport.get_write_buffer_size() < 3 * PIECE_BYTES
    if then == "resets":
        await reader.readexactly(SIZE // 4)
    else:
        for number in range(2 if then == "reads" else 1):
            whole = await reader.readexactly(SIZE + 8) == b"".join([struct.pack(">ii", SIZE + 4, number), *PARTS])
            assert whole
    if then == "is closed":
        assert await reader.read() == b""
    writer.transport.abort()
    await until(lambda: connection.closed, "the end of the connection")
    assert listener.stats.unsent_bytes == listener.memory.used_bytes == 0
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []
    await listener.stop(0)
