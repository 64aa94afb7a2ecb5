"""Operations on the users of the cluster and their credentials."""

from __future__ import annotations

from broker.metadata import records as r
from broker.metadata.levels import CREDENTIALS
from broker.metadata.operations.draft import Draft, ItemResult, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.operations.tokens import remove_tokens_of
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.security.credentials import HASHES, ITERATIONS, ITERATIONS_MAX, KEY_BYTES, Credential

USERS_MAX = 10_000
NAME_CHARACTERS_MAX = 255
SALT_BYTES_MAX = 1024


class AlterCredentials(OperationBase, frozen=True, omit_defaults=True):
    """Set and remove credentials. The changes of one user are made together or not at all; returns one result per user."""

    changes: tuple[r.CredentialChanged, ...]

    def execute(self, draft: Draft) -> OperationResult:
        items = []
        by_user: dict[str, list[r.CredentialChanged]] = {}
        for change in self.changes:
            by_user.setdefault(change.user, []).append(change)
        for user, changes in by_user.items():
            try:
                _check(user, changes, draft)
            except KafkaError as error:
                items.append(ItemResult.of(error, user))
                continue
            for change in changes:
                draft.add(change)
            items.append(ItemResult(name=user))
        remove_tokens_of(draft, {item.name for item in items if not item.error and item.name not in draft.image.users})
        return OperationResult(items=tuple(items))


def _check(user: str, changes: list[r.CredentialChanged], draft: Draft) -> None:
    """Raise KafkaError unless all changes of a user are possible. The texts are Kafka's, where it has one."""
    if not user:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Username must not be empty")
    if len({change.mechanism for change in changes}) < len(changes):
        raise KafkaError(ErrorCode.DUPLICATE_RESOURCE, "A user credential cannot be altered twice in the same request")
    known = draft.image.users.get(user, {})
    for change in changes:
        if change.mechanism not in HASHES:
            raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
        if change.credential is not None:
            _check_credential(change.mechanism, change.credential)
        elif change.mechanism not in known:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist")
    if not known:
        if len(user) > NAME_CHARACTERS_MAX or "\0" in user:
            raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"Username must have at most {NAME_CHARACTERS_MAX} characters, and no NUL")
        if len(draft.image.users) >= USERS_MAX:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"The cluster has {USERS_MAX} users, its limit. Delete those that are not needed.")
    draft.use_level(CREDENTIALS)


def _check_credential(mechanism: str, credential: Credential) -> None:
    if credential.iterations < ITERATIONS:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too few iterations")
    if credential.iterations > ITERATIONS_MAX:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "Too many iterations")
    sizes = {len(credential.stored_key), len(credential.server_key)}
    if sizes != {KEY_BYTES[mechanism]} or not 0 < len(credential.salt) <= SALT_BYTES_MAX:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, "The salt or the keys have a wrong length")
