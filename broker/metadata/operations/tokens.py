"""Operations on delegation tokens. An expired token has no effect; it leaves the image when the next one is created."""

from __future__ import annotations

from msgspec.structs import replace

from broker.metadata import records as r
from broker.metadata.levels import DELEGATION_TOKENS
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.security.delegation import DelegationToken
from chronik._kafka.errors import ErrorCode, KafkaError

TOKENS_MAX = 10_000
TOKENS_PER_REQUESTER_MAX = 2_000
"""Creating a token needs no right, so one user must not be able to take all."""


class CreateToken(OperationBase, frozen=True, omit_defaults=True):
    token: DelegationToken

    def execute(self, draft: Draft) -> OperationResult:
        now_ms = min(self.token.issued_ms, draft.policy.passed_ms())  # wrong clocks remove nothing
        tokens = draft.image.tokens.values()
        expired = tuple(one.token_id for one in tokens if one.expiry_ms <= now_ms)
        requesters = [one.requester for one in tokens if one.expiry_ms > now_ms]
        if len(requesters) >= TOKENS_MAX or requesters.count(self.token.requester) >= TOKENS_PER_REQUESTER_MAX:
            text = f"A cluster may have {TOKENS_MAX} delegation tokens, and a user {TOKENS_PER_REQUESTER_MAX}. Expire those that are not needed."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, text)
        draft.use_level(DELEGATION_TOKENS)
        draft.add(r.TokensChanged((self.token,), expired))
        return OperationResult()


class SetTokenExpiry(OperationBase, frozen=True, omit_defaults=True):
    """`user` lets a token expire in `period_ms`, at the latest at its end; 0 or less removes it. Returns the time as `value`."""

    fingerprint: bytes
    user: str
    period_ms: int

    def execute(self, draft: Draft) -> OperationResult:
        now_ms = draft.policy.wall_time_ms()
        token = next((one for one in draft.image.tokens.values() if one.fingerprint == self.fingerprint), None)
        if token is None:
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_NOT_FOUND, "There is no such delegation token.")
        if self.user not in token.users:
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_OWNER_MISMATCH, "Only its owner, requester and renewers may change a delegation token.")
        if self.period_ms <= 0:
            draft.add(r.TokensChanged(removed=(token.token_id,)))
            return OperationResult(value=now_ms)
        if token.expiry_ms <= now_ms:
            raise KafkaError(ErrorCode.DELEGATION_TOKEN_EXPIRED, "The delegation token has expired; create a new one.")
        expiry_ms = min(token.end_ms, now_ms + self.period_ms)
        draft.add(r.TokensChanged((replace(token, expiry_ms=expiry_ms),)))
        return OperationResult(value=expiry_ms)


def remove_tokens_of(draft: Draft, users: set[str]) -> None:
    """For deleted users, who could otherwise still log in."""
    if removed := tuple(one.token_id for one in draft.image.tokens.values() if one.owner in users or one.requester in users):
        draft.add(r.TokensChanged(removed=removed))
