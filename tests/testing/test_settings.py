"""Each option and setting of a test cluster acts, is refused, or gets a warning."""

import socket
import sys
import urllib.request
import warnings

import pytest

from benchmarks.ports import free_base
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik.testing import Cluster, ClusterError, SettingWarning

pytestmark = pytest.mark.filterwarnings("error::chronik.testing.SettingWarning")
OTHER = "127.0.0.2"
needs_other_address = pytest.mark.skipif(sys.platform != "linux", reason=f"{OTHER} stands for an address that containers use")


def advertised(servers):
    with Client(parse_servers(servers)) as client:
        return sorted(f"{broker.host}:{broker.port}" for broker in client.metadata([]).brokers)


def accepts(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def test_a_fixed_port_is_used_refused_while_it_is_taken_and_free_after_the_end():
    port = free_base([0])
    for options in (
        {"port": port},
        {"settings": {"listeners": f"PLAINTEXT://127.0.0.1:{port}", "node.id": 1}},
        {"settings": {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}"}},
    ):
        with Cluster(**options) as kafka:
            assert [kafka.bootstrap_servers] == advertised(kafka.bootstrap_servers) == [f"127.0.0.1:{port}"]
            with pytest.raises(ClusterError, match=f"Port {port} already in use.*choose another with port="):
                Cluster(port=port).start()
        assert not accepts("127.0.0.1", port)


@pytest.mark.slow
@needs_other_address
@pytest.mark.parametrize("host", ["0.0.0.0", OTHER])
def test_all_ports_of_clients_answer_on_the_host_as_soon_as_the_cluster_has_started(host):
    port = free_base([0, 1])
    with Cluster(2, port=port, host=host) as kafka:
        for url in (f"{kafka.schema_registry_url.split(',')[1]}/subjects", f"{kafka.rest_proxy_urls[1]}/topics"):
            with urllib.request.urlopen(url.replace("127.0.0.1", OTHER), timeout=60) as response:
                assert response.status == 200
        assert advertised(f"{OTHER}:{port}") == [f"{OTHER}:{port}", f"{OTHER}:{port + 1}"]
        assert advertised(kafka.bootstrap_servers) == kafka.bootstrap_servers.split(",")
        assert "Raft on 127.0.0.1:" in kafka.log()


@needs_other_address
def test_a_listener_without_a_host_stays_on_loopback():
    with Cluster(settings={"listeners": "PLAINTEXT://:0"}) as kafka:
        ((_, port),) = parse_servers(kafka.bootstrap_servers)
        assert accepts("127.0.0.1", port) and not accepts(OTHER, port)


def test_the_methods_work_although_the_advertised_host_is_unknown_here():
    with Cluster(advertised_host="broker.invalid") as kafka:
        assert advertised(kafka.bootstrap_servers) == [kafka.bootstrap_servers.replace("127.0.0.1", "broker.invalid")]
        assert kafka.produce("orders", "tea") == 0
        assert kafka.lag("billing") is None


def test_settings_that_need_kafkas_setup_act():
    with Cluster(settings={"create.topics": "orders:3:1", "log.cleanup.policy": ["compact", "delete"]}) as kafka:
        assert kafka.records("orders", partition=2) == []
        with pytest.raises(ClusterError, match="key"):
            kafka.produce("orders", "a compacted topic needs one")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"settings": {"log.dirs": "data"}}, "log.dirs cannot be set in a test cluster: its data is in a temporary directory"),
        ({"settings": {"node.id": 7}}, "node.id cannot be set"),
        ({"settings": {"controller.quorum.voters": "1@localhost:9093"}}, "choose their number with nodes="),
        ({"settings": {"process.roles": "controller"}}, "process.roles=controller is not possible"),
        ({"nodes": 3, "settings": {"listeners": "PLAINTEXT://:0"}}, "listeners would give all 3 nodes the same port; use port="),
        ({"port": 1, "settings": {"listeners": "PLAINTEXT://:0"}}, "port= and listeners both name the port"),
        ({"settings": {"listeners": "localhost"}}, "write NAME://host:port"),
        ({"settings": {"advertised.listeners": "localhost"}}, "write NAME://host:port"),
        ({"settings": {"listeners": "PLAINTEXT://:0,SSL://:0"}}, "listener SSL .* stays closed: it has no certificate"),
        ({"settings": {"ssl.keystore.location": "node.p12"}}, "NOT encrypted, in spite of ssl.keystore.location; use tls="),
        ({"users": {"app": "secret"}, "settings": {"listeners": "PLAINTEXT://:0"}}, "need NO login"),
        ({"tls": True, "settings": {"listeners": "PLAINTEXT://:0"}}, "no listener has the protocol SSL"),
        ({"nodes": 2, "port": 65_535}, "port is 65535, but must be from 1 to 65534"),
        ({"host": "localhost:9092"}, "host is 'localhost:9092'; write only the host"),
    ],
)
def test_what_cannot_act_is_refused(options, text):
    with pytest.raises(ClusterError, match=text):
        Cluster(**options).start()


@pytest.mark.parametrize("options", [{"users": ["app"]}, {"users": {"app": ""}}, {"acls": ["read"]}, {"tls": "yes"}, {"port": "9092"}])
def test_an_option_of_the_wrong_kind_is_refused(options):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        Cluster(**options)


def test_a_setting_that_no_node_implements_gets_a_warning_and_leaves_no_node_if_that_is_an_error():
    cluster = Cluster(port=free_base([0]), settings={"num.replica.fetchers": 2})
    with pytest.raises(SettingWarning, match=r"no effect: num\.replica\.fetchers"):
        cluster.start()
    with warnings.catch_warnings(action="ignore"), cluster:
        assert cluster.produce("orders", "tea") == 0
