"""The certificates of `chronik certificates`, and what the Raft port does with them."""

import ssl
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import permutations
from random import Random

import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat, pkcs12

from broker.config import NetworkConfig, Peers, TlsConfig, single_node
from broker.io.links import grpc_network
from broker.security.node_certificates import name_in
from cli.certificates import folder
from cli.certificates.authority import read_authority
from cli.config import ConfigError, load, node_config
from raft.transport.options import RemoteError, UnreachableError
from tests.support.certificates import make_authority, make_certificate, make_pkcs12


@pytest.fixture
def made(tmp_path):
    folder.create(tmp_path / "made", ["Node1, 10.0.0.1", "node2"], 30)
    folder.add_client(tmp_path / "made", "ann", 30, renew=False)
    return tmp_path / "made"


def shake_hands(made, node, host):
    client = ssl.create_default_context(cafile=made / "ca.pem")
    client.load_cert_chain(made / "clients/ann.pem")
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=made / f"nodes/{node}/clients-ca.pem")
    server.load_cert_chain(made / f"nodes/{node}/node.pem")
    server.verify_mode = ssl.CERT_REQUIRED
    client.verify_flags = server.verify_flags = ssl.VERIFY_X509_STRICT
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[1].getpeercert()["subject"]


def test_certificates_pass_strict_checks_for_their_own_names_only(made):
    folder.add_node(made, "node3,*.example.com", 30, renew=False)
    for node, host in (("node1", "node1"), ("node1", "10.0.0.1"), ("node2", "localhost"), ("node3", "a.example.com")):
        assert shake_hands(made, node, host) == ((("commonName", "ann"),),)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(made, "node2", "node1")
    assert {path.stat().st_mode & 0o777 for path in made.rglob("*.pem") if b"PRIVATE" in path.read_bytes()} == {0o600}


def test_nothing_is_replaced_unasked(made):
    before = (made / "nodes/node2/node.pem").read_bytes()
    with pytest.raises(ValueError, match="not empty"):
        folder.create(made, ["node2"], 30)
    with pytest.raises(ValueError, match="--renew"):
        folder.add_node(made, "node2", 30, renew=False)
    assert (made / "nodes/node2/node.pem").read_bytes() == before
    folder.add_node(made, "node2", 30, renew=True)
    assert (made / "nodes/node2/node.pem").read_bytes() != before


@pytest.mark.parametrize("name", ["", "..", "../x", "node1:9092", "a b", "x" * 300])
def test_wrong_names_are_refused_before_anything_is_written(tmp_path, name):
    with pytest.raises(ValueError, match="no host name"):
        folder.create(tmp_path, ["node1", name], 30)
    with pytest.raises(ValueError, match="cannot be the name"):
        folder.add_client(tmp_path, name, 30, renew=False)
    assert list(tmp_path.iterdir()) == []


async def who_reaches_whom(directory, networks):
    async def echo(sender, payload):
        return payload

    nodes, reached, payload = {}, set(), Random(1).randbytes(300_000)
    async with AsyncExitStack() as stack:
        for number, (name, network) in enumerate(networks.items()):
            config = replace(single_node(directory), node_id=number, raft_host="127.0.0.1", raft_port=0, network=network)
            node = nodes[name] = grpc_network(config, 1, Random(1), pytest.fail)
            node.serve("echo", echo, open_to_joiners=True)
            await node.start()
            stack.push_async_callback(node.stop)
        for caller, called in permutations(nodes, 2):
            with suppress(UnreachableError, RemoteError):
                assert await nodes[caller].call(f"127.0.0.1:{nodes[called].port}", "echo", payload, 60_000) == payload
                reached.add((caller, called))
    return reached


def network_of(made, file="nodes/node1/node.pem", mode="require"):
    return NetworkConfig(tls=TlsConfig(str(made / file), str(made / file), str(made / "ca.pem")), tls_mode=mode, connect_timeout_ms=60_000)


async def test_neighbouring_modes_reach_each_other_and_a_client_is_no_node(made):
    networks = {"off": NetworkConfig(), **{mode: network_of(made, mode=mode) for mode in ("accept", "prefer", "require")}}
    refused = {("off", "require"), ("accept", "require"), ("prefer", "off"), ("require", "off")}
    assert await who_reaches_whom(made, {**networks, "client": network_of(made, "clients/ann.pem")}) == set(permutations(networks, 2)) - refused


def controller(made, more):
    (made / "server.properties").write_text(f"""
        node.id=1
        log.dirs={made}/data
        controller.quorum.voters=1@node1:9093,2@node2:9093
        listeners=PLAINTEXT://:9092,CONTROLLER://:9093
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL
        ssl.keystore.location={made}/store
        ssl.keystore.password=secret
        ssl.truststore.location={made}/nodes/node1/clients-ca.pem
        ssl.client.auth=required
        {more}
    """)
    return node_config(load({}, {}, made / "server.properties")).network


@pytest.mark.parametrize("kind", ["PKCS12", "PEM"])
async def test_the_raft_port_uses_the_stores_of_the_controller_listener(made, kind):
    pair, password = read_authority((made / "nodes/node2/node.pem").read_bytes()), BestAvailableEncryption(b"secret")
    store = pair.certificate_pem + pair.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, password)
    (made / "store").write_bytes(store if kind == "PEM" else pkcs12.serialize_key_and_certificates(b"a", pair.key, pair.certificate, None, password))
    kafka = controller(made, f"authorizer.class.name=StandardAuthorizer\nlistener.name.controller.ssl.truststore.location={made}/ca.pem")
    networks = {"kafka": kafka, "own": network_of(made), "client": network_of(made, "clients/ann.pem"), "off": NetworkConfig()}
    assert await who_reaches_whom(made, networks) == {("kafka", "own"), ("own", "kafka")}


def test_the_raft_port_is_never_less_protected_than_the_controller_listener(made):
    assert controller(made, "listener.name.controller.ssl.client.auth=requested").needs_certificates
    with pytest.raises(ConfigError, match="cannot be enforced"):
        controller(made, "ssl.enabled.protocols=TLSv1.3")


def of_kafka(made, certificate, more):
    return controller(made, f"listener.name.controller.ssl.keystore.location={made}/{certificate}\n{more}")


@pytest.mark.parametrize("trusted", ["nodes/node1/clients-ca.pem", "copy.pem"])
async def test_with_acls_only_the_certificates_of_super_users_are_nodes(made, trusted):
    (made / "copy.pem").write_bytes((made / "nodes/node1/clients-ca.pem").read_bytes())
    acls = f"""authorizer.class.name=StandardAuthorizer
        listener.name.controller.ssl.truststore.location={made}/{trusted}
        ssl.principal.mapping.rules=RULE:CN=([^,]*).*/$1/L
        super.users=User:node1;User:node2"""
    networks = {name: of_kafka(made, f"nodes/{name}/node.pem", acls) for name in ("node1", "node2")}
    reached = await who_reaches_whom(made, networks | {"client": network_of(made, "clients/ann.pem")})
    assert {pair for pair in reached if pair[1] != "client"} == {("node1", "node2"), ("node2", "node1")}


@pytest.mark.parametrize(("super_user", "warns"), [("admin", True), ("node1", False)])
async def test_a_node_warns_if_its_acls_let_every_trusted_certificate_join(made, caplog, super_user, warns):
    acls = f"authorizer.class.name=StandardAuthorizer\nssl.principal.mapping.rules=RULE:CN=([^,]*).*/$1/L\nsuper.users=User:{super_user}"
    own = f"listener.name.controller.ssl.truststore.location={made}/copy.pem"
    (made / "copy.pem").write_bytes((made / "nodes/node1/clients-ca.pem").read_bytes())
    await who_reaches_whom(made, {"node": of_kafka(made, "nodes/node1/node.pem", f"{acls}\n{own}")})
    assert ("ACLs do not protect the Raft port" in caplog.text) is warns


async def test_sasl_ssl_between_nodes_needs_both_tls_and_the_password(made):
    def logging_in(protocol, password):
        lines = f"""listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:{protocol}
            sasl.mechanism.controller.protocol=SCRAM-SHA-256
            listener.name.controller.scram-sha-256.sasl.jaas.config=ScramLoginModule required username="node" password="{password}";"""
        return of_kafka(made, "nodes/node1/node.pem", lines)

    networks = {name: logging_in("SASL_SSL", "right") for name in ("one", "two")}
    others = {"wrong": logging_in("SASL_SSL", "wrong"), "plain": logging_in("SASL_PLAINTEXT", "right"), "certificate": network_of(made)}
    assert await who_reaches_whom(made, networks | others) == {("one", "two"), ("two", "one")}


async def test_without_the_check_of_host_names_the_authority_still_counts(made):
    authority, networks = make_authority(made, "own"), {}
    assert name_in(ssl.PEM_cert_to_DER_cert(authority.read_text())) == "own"
    off = "ssl.endpoint.identification.algorithm="
    for name, signer, hosts, line in (
        ("wildcard", authority, "DNS:*.example.org", off),
        ("elsewhere", authority, "IP:10.0.0.1", off),
        ("strict", authority, "IP:::1", ""),
        ("stranger", make_authority(made, "other"), "DNS:a", off),
    ):
        store = make_pkcs12(make_certificate(signer, name, hosts)[0], "secret")
        networks[name] = of_kafka(made, store.name, f"ssl.truststore.location={authority}\n{line}")
    assert await who_reaches_whom(made, networks) == {*permutations(("wildcard", "elsewhere")), ("wildcard", "strict"), ("elsewhere", "strict")}


async def test_a_cluster_moves_to_logins_in_steps(made):
    networks = {mode: NetworkConfig(tls_mode=mode, peers=Peers("a", "b", {"a": "b"})) for mode in ("accept", "prefer", "require")}
    networks["off"] = NetworkConfig()
    refused = {("off", "require"), ("accept", "require"), ("prefer", "off"), ("require", "off")}
    assert await who_reaches_whom(made, networks) == set(permutations(networks, 2)) - refused


@pytest.mark.parametrize(
    "keys",
    [
        {"cluster.network.tls_mode": "accept"},
        {"admin.tls_client_ca_file": "a.pem"},
        {"admin.protect_reading": "true", "admin.authentication": "false"},
        {"admin.principal_rules": "RULE", "admin.tls_client_ca_file": "a.pem", "admin.tls_cert_file": "b.pem"},
    ],
)
def test_a_protection_that_cannot_act_is_refused(keys):
    with pytest.raises(ConfigError, match=next(iter(keys))):
        load(keys, {}, None)
