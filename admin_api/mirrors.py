"""Routes for mirrors (docs/guides/mirrors.md). No response contains the login for the source."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from fastapi import APIRouter, Response
from pydantic import AfterValidator, Field

from admin_api.answers import answer, lines
from admin_api.changes import ERRORS
from admin_api.models import Request
from admin_api.rules import CHANGE, READ, needs
from admin_api.view import ClusterOperations
from broker.metadata.mirrors import Mirror, SourceAccess
from broker.metadata.operations.mirrors import ChangeMirror
from broker.mirror.promotion import PromotionRequest
from broker.mirror.reverting import RevertRequest
from broker.mirror.topic_patterns import as_meant

Servers = Annotated[tuple[Annotated[str, Field(max_length=300)], ...], Field(min_length=1, max_length=100, description="Brokers, as host:port.")]
Pattern = Annotated[
    str,
    Field(max_length=10_000, description="Regular expressions for whole names, separated by commas; empty: all topics."),
    AfterValidator(as_meant),
]
Rate = Annotated[int, Field(ge=0, le=2**63 - 1, description="What each broker may fetch; 0: no limit.")]
Pem = Annotated[str, Field(max_length=500_000)]
Word = Annotated[str, Field(max_length=10_000)]


class MirrorAccess(Request):
    """TLS and login for the source. Without `trust_pem`, the certificates of each node's machine are trusted."""

    tls: bool = False
    check_host: bool = True
    trust_pem: Pem = ""
    key_pem: Pem = ""
    key_password: Word = ""
    mechanism: Literal["", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"] = ""
    user: Word = ""
    password: Word = ""
    token_url: Word = Field(default="", pattern=r"^(https?://[^/@\s]+(/\S*)?)?$", description="The issuer, for OAUTHBEARER.")
    scope: Word = ""
    extensions: tuple[Annotated[Word, Field(pattern="^[A-Za-z]+=[ -~]+$")], ...] = Field(default=(), max_length=20)


class MirrorName(Request):
    name: str = Field(max_length=64)


class NewMirror(MirrorName):
    servers: Servers
    access: MirrorAccess = MirrorAccess()
    topics: Pattern = ""
    replicas: int = Field(0, ge=0, le=100, description="0: as in the source.")
    acls: bool = False
    quotas: bool = False
    bytes_per_second: Rate = 0
    dry_run: bool = False


class MirrorChange(MirrorName):
    """Missing: as before."""

    servers: Servers | None = None
    access: MirrorAccess | None = None
    topics: Pattern | None = None
    bytes_per_second: Rate | None = None
    paused: bool | None = None
    acls: bool | None = None
    quotas: bool | None = None


class MirrorDeletion(MirrorName):
    delete_topics: bool = Field(False, description="Also delete the topics that are not promoted.")


class MirrorPromotion(MirrorName):
    topics: Pattern = ""
    quiet_ms: int = Field(3_000, ge=0, le=600_000, description="How long nobody must write to the source.")
    ignore_groups: bool = Field(False, description="Promote although groups still have members.")
    force: bool = Field(False, description="Do not ask the source, and abort open transactions.")
    dry_run: bool = Field(False, description="Only list the topics and warnings.")


class MirrorCheck(MirrorName):
    topics: Pattern = ""


class MirrorRevert(MirrorCheck):
    quiet_ms: int = Field(3_000, ge=0, le=600_000, description="How long no group must commit here.")
    keep_diverged: bool = Field(False, description="Append behind records that only the source has.")
    accept_loss: bool = Field(False, description="Go on although records that the source lacks were deleted here.")
    cancel: bool = Field(False, description="Give up an unfinished revert, and open the topics here again.")
    dry_run: bool = Field(False, description="Only check, and list the topics and warnings.")


class MirrorPart(MirrorName):
    topic: str = Field(max_length=249)
    partition: int = Field(ge=0, le=2**31 - 1)
    offset: int = Field(0, ge=0, le=2**63 - 1)


def _fields(body: NewMirror | MirrorChange) -> dict[str, Any]:
    access = None if body.access is None else SourceAccess(**body.access.model_dump())
    return body.model_dump(exclude={"dry_run"}) | {"access": access}


def mirror_routes(operations: ClusterOperations) -> APIRouter:
    routes = APIRouter(prefix="/admin/mirrors", tags=["mirrors"], responses=ERRORS)

    @routes.get("")
    @needs(READ)
    async def list_mirrors() -> Response:
        """All mirrors, with the lag of their topics."""
        return lines(await operations.mirrors.listed())

    @routes.get("/status")
    @needs(READ)
    async def mirror_status(name: str, check: bool = False) -> Response:
        """One mirror, with its partitions. `check` also asks the source, and adds `complete` and `missing`."""
        return answer(await (operations.mirrors.checked_status(name, "") if check else operations.mirrors.status(name)))

    @routes.post("/check")
    @needs(CHANGE)
    async def check_mirror(body: MirrorCheck) -> Response:
        """The status, with `complete` and `missing` for some of the topics."""
        return answer(await operations.mirrors.checked_status(body.name, body.topics))

    @routes.post("")
    @needs(CHANGE)
    async def create_mirror(body: NewMirror) -> Response:
        """Begin to copy another cluster, or report what that would do."""
        return answer(await operations.mirrors.create(Mirror(**_fields(body)), body.dry_run))

    @routes.post("/change")
    @needs(CHANGE)
    async def change_mirror(body: MirrorChange) -> Response:
        """Pause, resume or throttle a mirror, or give it another address, login or pattern."""
        return answer(await operations.mirrors.change(ChangeMirror(**_fields(body))))

    @routes.post("/promote")
    @needs(CHANGE)
    async def promote_mirror(body: MirrorPromotion) -> Response:
        """End the copy and open the topics for writes. Repeat it until `promoted` is true."""
        return answer(await operations.mirrors.promote(body.name, PromotionRequest(**body.model_dump(exclude={"name"}))))

    @routes.post("/revert")
    @needs(CHANGE)
    async def revert_mirror(body: MirrorRevert) -> Response:
        """Close promoted topics, and write their new records and offsets to the source. Repeat it until `done` is true."""
        return answer(await operations.mirrors.revert(body.name, RevertRequest(**body.model_dump(exclude={"name"}))))

    @routes.post("/verify")
    @needs(CHANGE)
    async def verify_mirror(body: MirrorPart) -> Response:
        """Compare a partition with the source for some seconds. Repeat it from `next_offset` until that reaches `end_offset`."""
        return answer(await operations.mirrors.verify(body.name, body.topic, body.partition, body.offset))

    @routes.post("/delete")
    @needs(CHANGE)
    async def delete_mirror(body: MirrorDeletion) -> Response:
        """Delete a mirror. Promoted topics stay."""
        return answer(await operations.mirrors.delete(body.name, body.delete_topics))

    return routes
