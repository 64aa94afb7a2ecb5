"""Networks as hosts of ACLs (KIP-1276)."""

import random
from ipaddress import IPv4Address, IPv6Address

import pytest

from broker.security.acl_hosts import can_match, host_key
from broker.security.acls import Rights, Rules
from chronik._kafka.security.acls import Operation, Permission, Resource
from tests.support.examples import examples
from tests.unit.metadata.acls import acl
from tests.unit.security.support import by_resource


@pytest.mark.parametrize(
    "host", ["localhost", "10.0.0.*", "10.0.0.0/33", "::/129", "10/8", "10.0.0.0/", "010.0.0.1", " 10.0.0.1", "[10.0.0.1]", "0.0.0.0", "fe80::%a/64"]
)
def test_hosts_that_match_no_client(host):
    assert not can_match(host)


def test_an_ipv4_mapped_network_is_ipv4():
    assert host_key("::ffff:10.1.2.3/104") == "10.0.0.0/8"


@pytest.mark.parametrize("seed", range(examples(5)))
def test_added_and_removed_networks_act_like_a_comparison_of_bits(seed):
    rng, stored, rules, seen = random.Random(seed), {}, Rules({}), set()
    bases = [IPv4Address(rng.getrandbits(32)), IPv6Address(rng.getrandbits(128))]
    addresses = [type(base)(int(base) ^ (1 << rng.randrange(base.max_prefixlen))) for base in bases for _ in range(5)]
    clients = {address: Rights(rules, "ann", str(address)) for address in addresses}

    def bits(address, count):
        return address.version, f"{int(address):0{address.max_prefixlen}b}"[:count]

    for _ in range(100):
        if len(stored) > rng.randrange(8):
            del stored[rng.choice(list(stored))]
        else:
            address = rng.choice(addresses)
            count = rng.choice([0, address.max_prefixlen, rng.randrange(address.max_prefixlen)])
            host = f"{rng.choice([address, address.exploded.upper()])}/{count}"
            assert can_match(host)
            stored[acl(host=host, permission=rng.choice([Permission.ALLOW, Permission.DENY]))] = address, count
        rules = Rules(by_resource(stored), index=rules.index)
        for client, rights in clients.items():
            rights.apply(rules)
            allowed = {one.permission for one, (base, count) in stored.items() if bits(base, count) == bits(client, count)} == {Permission.ALLOW}
            assert rights.may(Operation.READ, Resource.TOPIC, "t") == rights.may_somewhere(Operation.READ, Resource.TOPIC) == allowed
            seen.add(allowed)
    assert seen == {True, False}
