"""The host name in the first message of a TLS client."""

import asyncio
import random
import re
import ssl

import pytest

from broker.network.server_name import server_name
from tests.support.conditions import until
from tests.unit.network.encrypted import first_message, started


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
async def test_a_connection_knows_the_host_that_its_client_has_verified(tmp_path, host, version):
    authority, listener = await started(tmp_path)
    context = ssl.create_default_context(cafile=str(authority))
    context.maximum_version = version
    _, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=context, server_hostname=host)
    await until(lambda: bool(listener.connections), "the connection")
    assert [one.local_host for one in listener.connections] == [host]
    writer.close()
    await listener.stop(0)


def test_damaged_messages_give_a_valid_name_or_none():
    message, chance = first_message(), random.Random(1)
    assert server_name(message) == "localhost"
    assert {server_name(message[:end]) for end in range(len(message))} == {""}
    for _ in range(1000):
        damaged = bytearray(message)
        damaged[chance.randrange(200)] = chance.randrange(256)
        assert re.fullmatch(r"[A-Za-z0-9_.-]*", server_name(bytes(damaged)))
