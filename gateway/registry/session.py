"""The registry as one user may see it.

Kafka's ACLs have no subjects. So `orders-key` and `orders-value` follow the topic `orders`, and any other subject a topic of its own name. Whoever
may read or write `_schemas` could do everything directly, and may here, too.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache

from broker.io import audit
from broker.metadata.levels import not_finalized_text
from chronik._kafka.security.acls import Operation, Resource
from chronik._kafka.security.rights import grant_command, on_cluster, on_topic
from gateway.node import Caller, Node
from gateway.registry.errors import Code, RegistryError
from gateway.registry.registration import Candidate
from gateway.registry.schema import Schema
from gateway.registry.state import Change, State
from gateway.registry.store import Result, Store
from gateway.registry.topic import TOPIC


def _topic_of(subject: str) -> str:
    return re.sub(r"(?<=.)-(key|value)\Z", "", subject)


class Session:
    """Also a `codec.Source`. The methods block, and raise RegistryError."""

    def __init__(self, store: Store, node: Node, caller: Caller, action: str = "ReadSchema") -> None:
        """`action`: what the audit log calls the request."""
        self._action = action
        self.store = store
        self.parser = store.parser
        self._node = node
        self._caller = caller
        self._run_once = cache(store.unlocked)

    def candidate(self, state: State, schema: Schema, normalize: bool) -> Candidate:
        """Its checks hold up no other request. They are not repeated after a lost race, or a slow schema would lose every one."""
        return Candidate(state, self.parser, schema, normalize, self._run_once)

    def register(self, schema: Schema, normalize: bool) -> Schema:
        """The caller checks the user's rights."""

        def plan(state: State) -> tuple[list[Change], Schema]:
            candidate = self.candidate(state, schema, normalize)
            changes, stored = candidate.register(lambda: self.store.new_id(self._node.is_complete))
            if changes and candidate.level and not self._run_once(self._node.is_finalized, candidate.level):
                feature = "A Protobuf schema that leaves out Confluent's imports, or imports the features of a language,"
                raise RegistryError(Code.NOT_PERMITTED, not_finalized_text(candidate.level, feature))
            return changes, stored

        return self.write(plan)

    def check(self, operation: Operation, subject: str | None) -> None:
        if not self.may(operation, subject):
            right = on_cluster(operation.flag) if subject is None else on_topic(_topic_of(subject), operation.flag)
            resource = "the cluster" if subject is None else f"the topic {_topic_of(subject)}"
            raise self._refusal(f"{operation.name} on {resource}; grant it with `{grant_command(self._caller.user, right)}`")

    def may(self, operation: Operation, subject: str | None) -> bool:
        """None: the whole registry, which follows the cluster."""
        if subject is None:
            return self._node.may(self._caller, operation, Resource.CLUSTER) or self._may_all(operation)
        return self._node.may(self._caller, operation, Resource.TOPIC, _topic_of(subject)) or self._may_all(operation)

    def _is_part_of_visible(self, subject: str, version: int) -> bool:
        """Whether a schema that the user may see refers to this version, also indirectly. Its records cannot be read without it."""
        users: dict[tuple[str, int], Schema] = {}
        with self.store.reading() as state:
            waiting = [one for one in state.all([subject], deleted=True) if one.version == version]
            while waiting:
                more = {(one.subject, one.version): one for one in state.referring_to(waiting.pop()) if (one.subject, one.version) not in users}
                users |= more
                waiting += more.values()
        return bool(self.visible(list(users.values())))

    def _refusal(self, right: str) -> RegistryError:
        reason = f"User {self._caller.user} needs the right {right}"
        self._node.audit(self._caller, self._action, audit.REFUSED, reason=reason)
        return RegistryError(Code.DENIED, reason)

    def write(self, plan: Callable[[State], tuple[list[Change], Result]]) -> Result:
        """`Store.write`, with a line in the audit log unless nothing changes: each producer registers its schema again."""
        changes: list[Change] = []

        def watched(state: State) -> tuple[list[Change], Result]:
            changes[:], result = plan(state)
            return changes, result

        try:
            result = self.store.write(watched)
        except RegistryError as error:
            if changes and error.code == Code.STORE:
                self._node.audit(self._caller, self._action, audit.UNKNOWN)
            raise
        if changes:
            shown = {"id": result.id, "version": result.version} if isinstance(result, Schema) else result
            self._node.audit(self._caller, self._action, audit.OK, response=shown)
        return result

    def _may_all(self, operation: Operation) -> bool:
        return self._node.may(self._caller, Operation.READ if operation == Operation.DESCRIBE else Operation.WRITE, Resource.TOPIC, TOPIC)

    def visible(self, versions: list[Schema]) -> list[Schema]:
        if not versions or self._may_all(Operation.DESCRIBE):
            return versions
        allowed = self._node.allowed(self._caller, Operation.DESCRIBE, Resource.TOPIC, list({_topic_of(one.subject) for one in versions}))
        return [one for one in versions if _topic_of(one.subject) in allowed]

    def with_id(self, schema_id: int, subject: str = "") -> list[Schema]:
        return self._find(schema_id, lambda state: state.with_id(schema_id, subject))

    def by_id(self, schema_id: int, subject: str = "") -> Schema:
        return min(self.with_id(schema_id, subject), key=lambda one: (one.subject != subject, one.deleted))

    def with_guid(self, guid: str) -> list[Schema]:
        return self._find(guid, lambda state: state.with_guid(guid.lower()))

    def by_guid(self, guid: str) -> Schema:
        return self.with_guid(guid)[0]

    def _find(self, name: object, search: Callable[[State], list[Schema]]) -> list[Schema]:
        """An id keeps its schema, so consumers get a known one even while `_schemas` has no leader."""
        with self.store.reading(enough=search) as state:
            found = search(state)
        if not found:
            raise RegistryError(Code.NO_SCHEMA, f"Schema {name} not found")
        found = self.visible(found) or [one for one in found if self._is_part_of_visible(one.subject, one.version)]
        if not found:
            raise self._refusal(f"DESCRIBE on a topic whose subject has schema {name}")
        return found

    def version(self, subject: str, version: int, deleted: bool = False) -> Schema:
        if not self.may(Operation.DESCRIBE, subject) and not self._is_part_of_visible(subject, version):
            self.check(Operation.DESCRIBE, subject)
        with self.store.reading() as state:
            return state.version(subject, version, deleted)

    def versions(self, subject: str, deleted: bool = False) -> list[Schema]:
        self.check(Operation.DESCRIBE, subject)
        with self.store.reading() as state:
            return state.versions(subject, deleted)

    def all(self, prefix: str, deleted: bool) -> list[Schema]:
        """The visible versions of all subjects with a prefix. `:*:` stands for any context."""
        with self.store.reading() as state:
            found = state.all([name for name in state.subjects if name.startswith(prefix.removeprefix(":*:").removeprefix(":.:"))], deleted)
        return self.visible(found)
