"""ListTransactions (key 66), versions 0-2: list the transactional ids that this broker coordinates (KIP-664).

v1 filter by minimum duration (KIP-994) · v2 filter by a regular expression that matches the whole id (KIP-1152). RE2 evaluates it in linear time.
The duration is the time since the last transaction began, in any state. Long lists are searched in several turns of the event loop.
"""

from __future__ import annotations

from functools import partial

from broker.coordinator.transactions.state import Transaction
from broker.coordinator.transactions.state import TransactionState as State
from broker.io.steps import Steps
from broker.memory import text_bytes
from broker.network.request import Request
from broker.serving.api import Api
from broker.serving.long_responses import Build
from broker.serving.permissions import in_handler
from broker.serving.routes import returning
from broker.serving.services import Services
from broker.settings.patterns import matcher
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.list_transactions import ListTransactionsRequest, ListTransactionsResponse, TransactionState
from chronik._kafka.security.acls import Operation, Resource

MATCH_ELEMENTS = 12
"""Matching an id takes as long as so many elements of a response."""
WORK_PER_ELEMENT, WORK_MAX = 500, 4_000_000
"""Length of an id times the instructions of the expression. Each may take 7 ns."""

_BY_TEXT = {state.text: state for state in State}


def handle(services: Services, request: Request, body: ListTransactionsRequest) -> Build:
    return partial(_build, services, request, body)


def _build(services: Services, request: Request, body: ListTransactionsRequest) -> Steps[ListTransactionsResponse]:
    states = {_BY_TEXT[text] for text in body.state_filters if text in _BY_TEXT}
    producer_ids = frozenset(body.producer_id_filters)  # up to 8,000
    matches, program_size = matcher(body.transactional_id_pattern) if body.transactional_id_pattern else (None, 0)
    now_ms = services.broker.wall_time_ms()

    rights = services.authorizer.rights(request.connection)

    def wanted(transaction: Transaction) -> bool:
        return (
            (not body.state_filters or transaction.state in states)
            and (not producer_ids or transaction.producer_id in producer_ids)
            and (body.duration_filter < 0 or now_ms - transaction.started_ms > body.duration_filter)
            and (rights is None or rights.may(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, transaction.transactional_id))
        )

    listed: list[TransactionState] = []
    for transaction in services.broker.transactions.list_transactions():
        name, producer_id = transaction.transactional_id, transaction.producer_id
        work = program_size * text_bytes(name)
        yield 1 if matches is None else MATCH_ELEMENTS + work // WORK_PER_ELEMENT
        if not wanted(transaction):
            continue
        if work > WORK_MAX:
            raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION)
        if matches is None or matches(name) is not None:
            listed.append(TransactionState(transactional_id=name, producer_id=producer_id, transaction_state=transaction.state.text))
    unknown = [text for text in body.state_filters if text not in _BY_TEXT]
    return ListTransactionsResponse(unknown_state_filters=unknown, transaction_states=listed)


def on_error(body: ListTransactionsRequest, code: int, message: str) -> ListTransactionsResponse:
    return ListTransactionsResponse(error_code=code)


API = Api(
    ListTransactionsRequest,
    ListTransactionsResponse,
    versions=(0, 2),
    rights=in_handler("DESCRIBE on each transactional id; others are hidden"),
    handler=returning(handle),
    reads_leaders=True,
    on_error=on_error,
)
