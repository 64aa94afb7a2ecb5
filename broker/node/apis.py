"""Loads the served APIs from `broker/handlers`; creates what their handlers share."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from secrets import randbelow
from typing import Any

from broker.io.timer_wheel import TimerWheel
from broker.memory import UNBOUNDED_BYTES, MemoryBudget
from broker.network.dispatcher import Dispatcher
from broker.network.phases import Sampler
from broker.serving.api import Api
from broker.serving.broker import Broker
from broker.serving.fetch_sessions import FetchSessions
from broker.serving.routes import route_of
from broker.serving.services import Services
from broker.settings import int_setting
from chronik._kafka.protocol.api_table import SERVED, ApiKey

SERVED_APIS: dict[int, Api[Any]] = {key: import_module(f"broker.handlers.{ApiKey(key).name.lower()}").API for key in SERVED}


def _new_session_id() -> int:
    return 1 + randbelow(2**31 - 1)


def register_all(
    broker: Broker,
    dispatcher: Dispatcher,
    new_session_id: Callable[[], int] = _new_session_id,
    budget: MemoryBudget | None = None,
    sampler: Sampler | None = None,
) -> Services:
    """Register all handlers at `dispatcher`. Returns the objects that they share. Without `budget`, memory is not limited. Without `sampler`, the
    phases of requests are counted without a clock."""
    slots = int_setting(broker.settings, "max.incremental.fetch.session.cache.slots")
    budget = budget if budget is not None else MemoryBudget(UNBOUNDED_BYTES)
    wheel = TimerWheel(broker.clock)
    sessions = FetchSessions(broker.clock.now_ms, new_session_id, slots, budget, wheel)
    services = Services(broker, dispatcher, wheel, sessions, budget, sampler if sampler is not None else Sampler(lambda: 0))
    dispatcher.register(route_of(api, services) for api in SERVED_APIS.values())
    return services
