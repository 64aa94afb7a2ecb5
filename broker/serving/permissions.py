"""Rules of access: the rights that an API needs, and what a client gets without them. The same as in Apache Kafka.

Each API declares its `Rule`. `broker.serving.routes` applies it between decoding a request and its handler.
If only some elements of a request are allowed, the handler gets these, and the others are added to its response as errors.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from broker.metadata.image import MetadataImage
from broker.security.acls import CLUSTER_NAME, OPERATIONS, Rights
from broker.serving.authorization import Authorizer
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.message import Message
from chronik._kafka.security.acls import Operation, Resource

_O = Operation
_TOPIC, _GROUP, _CLUSTER = Resource.TOPIC, Resource.GROUP, Resource.CLUSTER
CONFIG_RESOURCES: Final = {2: _TOPIC, 32: _GROUP}
"""Resource type of DescribeConfigs and AlterConfigs -> that of ACLs. All others belong to the cluster."""

OnError = Callable[[Any, int, str], Message]
Finish = Callable[[Any], Any]
Limited = tuple[Any, Finish | None]
"""(what remains of the request, function that completes the response). If nothing remains, the request is None, and the function makes the
response."""


class Access(NamedTuple):
    """A request of a client whose rights are limited. `on_error(body, code, text)`: response to `body` with an error for each element."""

    authorizer: Authorizer
    image: MetadataImage
    rights: Rights
    version: int
    on_error: OnError

    def need(self, operation: Operation, resource: Resource, name: str = CLUSTER_NAME) -> None:
        """Raise KafkaError unless the operation is allowed."""
        if not self.rights.may(operation, resource, name):
            raise self.authorizer.refuse(self.rights, operation, resource, name)

    def name_of(self, element: Any, field: str) -> str | None:
        """The name of an element, which may be the element itself. It may have a topic's id instead; None if there is no such topic."""
        name = element if isinstance(element, str) else getattr(element, field)
        topic_id = getattr(element, "topic_id", None)
        if name or not topic_id or not any(topic_id):
            return name or ""
        topic = self.image.topics_by_id.get(topic_id)
        return topic.name if topic is not None else None


class Need(NamedTuple):
    """`field`: of the request or of its element, with the name of the resource. "" = the cluster."""

    operation: Operation
    resource: Resource
    field: str = ""

    def check(self, access: Access, body: Any) -> None:
        access.need(self.operation, self.resource, getattr(body, self.field) if self.field else CLUSTER_NAME)

    def __str__(self) -> str:
        return f"{self.operation.name} on the {self.resource.name.lower().replace('_', ' ')}"


class Each(NamedTuple):
    """Elements that are allowed or refused one by one. `asked`, `answered`: names of the lists in the request and the response."""

    asked: str
    answered: str
    need: Need

    def limit(self, access: Access, body: Any) -> Limited:
        operation, resource, field = self.need

        def refusal(element: Any) -> KafkaError | None:
            name = access.name_of(element, field)
            allowed = name is None or access.rights.may(operation, resource, name)
            return None if allowed else access.authorizer.refuse(access.rights, operation, resource, name or "")

        return split(access, body, self.asked, self.answered, refusal)


class Rule(NamedTuple):
    """What an API needs: all of `whole`, then one of `any_of`, or a right for `each` element.

    `limit`: for rules that the fields above cannot express. `show(access, body, response)`: hides from the response what the client may not see.
    `text`: description for the documentation, if it does not follow from the other fields.
    """

    whole: Sequence[Need] = ()
    any_of: Sequence[Need] = ()
    each: Sequence[Each] = ()
    limit: Callable[[Access, Any], Limited] | None = None
    show: Callable[[Access, Any, Any], None] | None = None
    text: str = ""

    def apply(self, access: Access, body: Any) -> Limited:
        """Raises KafkaError if the whole request is refused."""
        for need in self.whole:
            need.check(access, body)
        finish: Finish | None = None
        remaining = body
        if self.any_of:
            if any(access.rights.may(need.operation, need.resource) for need in self.any_of):
                return self._shown(access, body, body, None)
            if not self.each:
                self.any_of[0].check(access, body)
        if self.limit is not None:
            remaining, finish = self.limit(access, body)
        for each in self.each:
            if getattr(body, each.asked):
                remaining, finish = each.limit(access, body)
        return self._shown(access, body, remaining, finish)

    def _shown(self, access: Access, body: Any, remaining: Any, finish: Finish | None) -> Limited:
        show = self.show
        if show is None or remaining is None:
            return remaining, finish

        def complete(response: Any) -> Any:
            show(access, body, response)
            return finish(response) if finish is not None else response

        return remaining, complete

    def describe(self) -> str:
        """For the documentation."""
        if self.text:
            return self.text
        parts = [str(need) for need in self.whole]
        each = [str(each.need) for each in self.each[:1]]
        choices = [*map(str, self.any_of), *(f"{text.replace(' the ', ' each ')}" for text in each)]
        return "; ".join([*parts, *([" or ".join(choices)] if choices else [])]) or "nothing"


def split(access: Access, body: Any, asked: str, answered: str, refusal: Callable[[Any], KafkaError | None]) -> Limited:
    """Leave out the elements of the list `asked` for which there is a refusal, and add them to the list `answered` of the response."""
    allowed: list[Any] = []
    refused: dict[ErrorCode, tuple[str, list[Any]]] = {}
    for element in getattr(body, asked) or ():
        error = refusal(element)
        if error is None:
            allowed.append(element)
        else:
            refused.setdefault(error.code, (error.message, []))[1].append(element)
    if not refused:
        return body, None
    responses = [access.on_error(body.replaced(asked, elements), code, text) for code, (text, elements) in refused.items()]

    def finish(response: Any) -> Any:
        whole, *more = responses if response is None else (response, *responses)
        if response is None and hasattr(whole, "error_code"):
            whole.error_code = ErrorCode.NONE  # only its elements are refused
        for one in more:
            getattr(whole, answered).extend(getattr(one, answered))
        return whole

    return (body.replaced(asked, allowed) if allowed else None), finish


def on_settings(operation: Operation, answered: str, changes_rules: Callable[[Any], bool] = lambda _: False, note: str = "") -> Rule:
    """`changes_rules`: whether a change could switch ACLs off, or make a super user. It needs the same right as a change of ACLs."""

    def limit(access: Access, body: Any) -> Limited:
        def refusal(element: Any) -> KafkaError | None:
            resource = CONFIG_RESOURCES.get(element.resource_type, _CLUSTER)
            name = CLUSTER_NAME if resource is _CLUSTER else element.resource_name
            if resource is _CLUSTER and changes_rules(element) and not access.rights.may(_O.ALTER, _CLUSTER):
                return access.authorizer.refuse(access.rights, _O.ALTER, _CLUSTER)
            return None if access.rights.may(operation, resource, name) else access.authorizer.refuse(access.rights, operation, resource, name)

        return split(access, body, "resources", answered, refusal)

    return Rule(limit=limit, text=f"{operation.name} on each topic or group; for others, on the cluster{note}")


def allowed_operations(rights: Rights | None, resource: Resource, name: str = CLUSTER_NAME) -> int:
    """What the client may do with a resource, as a sum of bits."""
    return sum(1 << operation for operation in OPERATIONS[resource]) if rights is None else rights.operations(resource, name)


def cluster_operations(rights: Rights | None) -> int:
    """For Metadata and DescribeCluster. 0 = the client may not know them."""
    return allowed_operations(rights, _CLUSTER) if rights is None or rights.may(_O.DESCRIBE, _CLUSTER) else 0


def on_cluster(*operations: Operation) -> Rule:
    return Rule(any_of=[Need(operation, _CLUSTER) for operation in operations])


def each_topic(operation: Operation, answered: str = "topics", field: str = "name") -> tuple[Each]:
    return (Each("topics", answered, Need(operation, _TOPIC, field)),)


def in_handler(text: str) -> Rule:
    """Checks nothing: the handler asks `Authorizer.rights` itself. `text` says for what."""
    return Rule(text=text)


GROUP_MEMBER: Final = Rule([Need(_O.READ, _GROUP, "group_id")])
OPEN: Final = Rule()
