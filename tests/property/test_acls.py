"""The rule of the ACLs against a plain model of it, which looks at every ACL."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address, ip_network

from hypothesis import given, settings
from hypothesis import strategies as st

from broker.security.acls import OPERATIONS as POSSIBLE
from broker.security.acls import Rights, Rules, select
from chronik._kafka.security.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from tests.support.examples import examples
from tests.unit.security.support import by_resource

NAMES = st.sampled_from(["a", "ab", "abc", "b", "*"])
RESOURCES = st.sampled_from([Resource.TOPIC, Resource.GROUP])
OPERATIONS = st.sampled_from(
    [
        Operation.ALL,
        Operation.READ,
        Operation.WRITE,
        Operation.ALTER,
        Operation.DESCRIBE,
        Operation.DESCRIBE_CONFIGS,
        Operation.ALTER_CONFIGS,
        Operation.CREATE,
    ]
)
ACLS = st.lists(
    st.builds(
        Acl,
        resource=RESOURCES,
        name=NAMES,
        pattern=st.sampled_from([Pattern.LITERAL, Pattern.PREFIXED]),
        principal=st.sampled_from(["User:ann", "User:bob", "User:*"]),
        host=st.sampled_from(["10.0.0.1", "10.0.0.2", "*", "10.0.0.0/29", "10.0.0.8/29"]),
        operation=OPERATIONS,
        permission=st.sampled_from([Permission.DENY, Permission.ALLOW, Permission.ALLOW]),
    ),
    max_size=6,
    unique=True,
)


def acts_on(acl: Acl, resource: int, name: str) -> bool:
    if acl.resource != resource:
        return False
    return name.startswith(acl.name) if acl.pattern == Pattern.PREFIXED else acl.name in (name, "*")


def expected(acls: Iterable[Acl], user: str, host: str, operation: Operation, resource: int, name: str, is_open: bool) -> bool:
    on_resource = [acl for acl in acls if acts_on(acl, resource, name)]
    if not on_resource:
        return is_open
    own = [
        acl for acl in on_resource if acl.principal in (f"User:{user}", "User:*") and (acl.host == "*" or ip_address(host) in ip_network(acl.host))
    ]
    if any(acl.permission == Permission.DENY and acl.operation in (operation, Operation.ALL) for acl in own):
        return False
    implied = {
        Operation.DESCRIBE: {Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER},
        Operation.DESCRIBE_CONFIGS: {Operation.ALTER_CONFIGS},
    }.get(operation, set())
    return any(acl.permission == Permission.ALLOW and acl.operation in {operation, Operation.ALL} | implied for acl in own)


@settings(max_examples=examples(500), deadline=None)
@given(ACLS, RESOURCES, NAMES, OPERATIONS, st.booleans())
def test_decisions_equal_those_of_the_model(acls: list[Acl], resource: Resource, name: str, operation: Operation, is_open: bool) -> None:
    rules = Rules(by_resource(acls), is_open=is_open)
    for user, host in (("ann", "10.0.0.1"), ("carl", "10.0.0.9")):
        rights = Rights(rules, user, host)
        wanted = expected(acls, user, host, operation, resource, name, is_open)
        assert rights.may(operation, resource, name) is wanted
        assert rights.may(operation, resource, name) is wanted, "the answer that was kept"
        assert rights.operations(resource, name) == sum(1 << one for one in POSSIBLE[resource] if rights.may(one, resource, name))


@settings(max_examples=examples(500), deadline=None)
@given(ACLS, OPERATIONS)
def test_a_right_somewhere_is_found_exactly_if_there_is_a_name_that_it_allows(acls: list[Acl], operation: Operation) -> None:
    """Apart from two simplifications of Kafka: implied operations do not count, and wide rights beat narrow denials."""
    acls = [acl for acl in acls if acl.permission == Permission.ALLOW or acl.pattern == Pattern.LITERAL]
    direct = [acl for acl in acls if acl.operation in (operation, Operation.ALL)]
    rights = Rights(Rules(by_resource(direct)), "ann", "10.0.0.1")
    names = ["a", "ab", "abc", "b", "ax", "abx", "abcx", "bx", "x", "*x"]
    anywhere = any(expected(direct, "ann", "10.0.0.1", operation, Resource.TOPIC, name, is_open=False) for name in names)
    assert rights.may_somewhere(operation, Resource.TOPIC) is anywhere


@settings(max_examples=examples(500), deadline=None)
@given(
    ACLS,
    st.builds(
        AclFilter,
        resource=st.sampled_from([Resource.ANY, Resource.TOPIC]),
        name=st.one_of(st.none(), NAMES),
        pattern=st.sampled_from([Pattern.ANY, Pattern.MATCH, Pattern.LITERAL, Pattern.PREFIXED]),
        principal=st.sampled_from([None, "User:ann", "User:*"]),
        host=st.sampled_from([None, "*"]),
        operation=st.sampled_from([Operation.ANY, Operation.ALL, Operation.READ]),
        permission=st.sampled_from(list(Permission)),
    ),
)
def test_a_filter_selects_the_same_as_the_model(acls: list[Acl], wanted: AclFilter) -> None:
    def selected(acl: Acl) -> bool:
        if wanted.name is None:
            named = wanted.pattern in (Pattern.ANY, Pattern.MATCH, acl.pattern)
        elif wanted.pattern == Pattern.MATCH:
            named = acts_on(acl, acl.resource, wanted.name)
        else:
            named = acl.name == wanted.name and wanted.pattern in (Pattern.ANY, acl.pattern)
        return (
            named
            and wanted.resource in (Resource.ANY, acl.resource)
            and wanted.principal in (None, acl.principal)
            and wanted.host in (None, acl.host)
            and wanted.operation in (Operation.ANY, acl.operation)
            and wanted.permission in (Permission.ANY, acl.permission)
        )

    assert set(select(by_resource(acls), wanted)) == {acl for acl in acls if selected(acl)}
