"""Declaration of a Kafka API. Each file in `broker/handlers` exports one as `API`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Generic, NamedTuple, TypeVar

from broker.network.request import ErrorBody, Handler, no_error_body
from broker.serving.permissions import Rule
from broker.serving.services import Services
from chronik._kafka.protocol.message import Message

ANY_SIZE = 2**31 - 1
WHOLE_BYTES = 64 * 1024
"""Requests that cannot be split may have any number of elements up to this size. Their handlers do less for each element."""
ELEMENTS = 25
"""Usual number in a part. Records that have been fsynced wait for the part that is being processed."""
PARTITIONS = ("topics", "partitions")

Body = TypeVar("Body", bound=Message)


class Split(NamedTuple):
    """Division of a large request into parts of `elements`, from version `since` on.

    `asked`, `answered`: names of the nested lists that are split, outermost first, and of those in the response that are merged.
    `expanding`: lists in which a name of two bytes can cost megabytes, and how many of their elements a part has. Small requests are split, too.
    """

    asked: Sequence[str]
    answered: Sequence[str]
    elements: int = ELEMENTS
    expanding: tuple[Sequence[str], int] | None = None
    since: int = 0


@dataclass(frozen=True)
class Api(Generic[Body]):
    """One served API. It has no state: `handler` is called once for each node."""

    request: type[Body]
    response: type[Message]
    _: KW_ONLY
    versions: tuple[int, int]
    rights: Rule
    handler: Callable[[Services, Api[Body]], Handler]
    """`returning(handle)` or `replying(handle)` of `broker.serving.routes`. Any other must decode requests and check rights by itself."""
    on_error: Callable[[Body, int, str], Message] | None = None
    """(body, code, text) -> response when rights are missing or the handler raises."""
    error_body: ErrorBody = no_error_body
    """(version, code) -> response when the request cannot be decoded, or without `on_error`. By default the connection is closed."""
    injected: Callable[[Body, int, int], Message] | None = None
    """(body, code, version) -> response for a fault of `chronik.testing`, if that of `on_error` would not show every code."""
    advertised: tuple[int, int] | None = None
    """For ApiVersions, if it is more than `versions`."""
    steady: bool = False
    """It does not wait in the queue of administrative requests: ordinary clients send it all the time, or it is a step of a login.

    Logins must keep pace with TLS handshakes. Otherwise the clients of a crowd would give up after the node has done that work for them."""
    pipelined: bool = False
    """The next request of the connection is handled before this one has its response, if that request is pipelined too."""
    reads_leaders: bool = False
    """Whether requests read the state of leaders or coordinators, and so wait until the leases are confirmed. Not with `pipelined`."""
    splits: Sequence[Split] = ()
    """Newest version first."""
    first_page: Callable[[Body], Body] | None = None
    """Reduces a large request to what its response can contain."""
    urgent_bytes: int = 0
    """Up to this size, a request that is not split never waits for the codec thread: a session or a transaction would time out."""
    elements_max: int | None = None
    """Of a large request that is not split, if the usual limit is too low."""
    request_bytes_max: int | None = None
    """By default 512 KiB, and 2 MiB with `splits`."""
    audited: bool | None = None
    """Whether its requests are changes for the audit log. By default they are, unless it is steady or its name says that it reads."""

    @property
    def key(self) -> int:
        return self.request.api_key

    def split_of(self, version: int) -> Split | None:
        return next((split for split in self.splits if version >= split.since), None)


def only_code(response: Callable[..., Message]) -> ErrorBody:
    """`Api.error_body` for a response with a top-level error code."""
    return lambda version, code: response(error_code=code).encode(version)
