"""Errors of the REST proxy, with the codes that clients know."""

from __future__ import annotations

from enum import IntEnum

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect

from chronik._kafka.client.errors import DENIED, NO_TOPIC, ClientError, ConsumerStateError, RefusedError, UnreachableError
from chronik._kafka.client.retries import is_retriable
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import RecordError
from gateway.node import Refused
from gateway.registry.errors import DataError, RegistryError


class Code(IntEnum):
    """The first three digits are the HTTP status."""

    BAD_REQUEST = 400
    KAFKA_REFUSED = 40002
    UNAUTHORIZED = 40101
    DENIED = 40301
    NOT_FOUND = 404
    NO_TOPIC = 40401
    NO_PARTITION = 40402
    NO_CONSUMER = 40403
    OTHER_FORMAT = 40601
    NAME_TAKEN = 40902
    ILLEGAL_STATE = 40903
    TOO_LARGE = 413
    MEDIA_TYPE = 415
    INVALID = 422
    NO_KEY_SCHEMA = 42201
    NO_VALUE_SCHEMA = 42202
    CONVERSION = 42203
    CONSUMER_SETTINGS = 42204
    BAD_SCHEMA = 42205
    NO_SUCH_SCHEMA = 42207
    TOO_MANY = 429
    KAFKA = 50002
    RETRIABLE = 50003


class RestError(Exception):
    def __init__(self, code: int, message: str) -> None:
        super().__init__(message.encode(errors="backslashreplace").decode())
        self.code = int(code)
        self.status = int(str(self.code)[:3])


EXPECTED = (RestError, Refused, ClientError, RegistryError, DataError, RecordError, OSError, HTTPException, ClientDisconnect)
_BY_KAFKA_CODE: dict[int, Code] = {
    **dict.fromkeys(DENIED, Code.DENIED),
    **dict.fromkeys(NO_TOPIC, Code.NO_TOPIC),
    ErrorCode.BROKER_ID_NOT_REGISTERED: Code.RETRIABLE,
    ErrorCode.MESSAGE_TOO_LARGE: Code.TOO_LARGE,
}


def translate(error: Exception) -> RestError:
    match error:
        case RestError():
            return error
        case Refused():
            return RestError({"unauthorized": Code.UNAUTHORIZED, "forbidden": Code.DENIED}.get(error.code, 503), f"{error}; {error.hint}")
        case RefusedError() if not is_retriable(error):
            return RestError(_BY_KAFKA_CODE.get(error.code, Code.KAFKA_REFUSED), str(error))
        case RefusedError() | UnreachableError() | OSError():
            return RestError(Code.RETRIABLE, str(error) or "The cluster did not answer in time; try again")
        case RegistryError():
            return RestError({403: Code.DENIED, 500: Code.RETRIABLE}.get(error.status, Code.BAD_SCHEMA), str(error))
        case DataError():
            return RestError(Code.CONVERSION, str(error))
        case ConsumerStateError():
            return RestError(Code.ILLEGAL_STATE, str(error))
        case RecordError() | ClientError():
            return RestError(Code.KAFKA, str(error))
        case HTTPException():
            return RestError(error.status_code, f"HTTP {error.status_code} {error.detail}")
    return RestError(500, "The REST proxy has failed; see the log of this node")
