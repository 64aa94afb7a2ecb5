"""UnregisterBroker (key 64)."""

from __future__ import annotations

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from tests.unit.handlers.fakes import World


async def test_unregisters_a_known_broker_and_refuses_an_unknown_one(world: World) -> None:
    response = await world.client().acall(UnregisterBrokerRequest(broker_id=2), UnregisterBrokerResponse, 0)
    assert (response.error_code, response.error_message) == (0, None)
    response = await world.client().acall(UnregisterBrokerRequest(broker_id=9), UnregisterBrokerResponse, 0)
    assert response.error_code == ErrorCode.BROKER_ID_NOT_REGISTERED
    assert response.error_message
