"""The connection of the commands, to a real node."""

import time

from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.connection.login import Access, Login
from chronik._kafka.protocol._generated.metadata import MetadataRequest, MetadataResponse
from tests.integration.support.commands import PASSWORD, kraft_ctl
from tests.support.processes import ProcessCluster


def test_a_connection_outlives_its_first_login(tmp_path):
    environment = {"CHRONIK_KAFKA__SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512", "CHRONIK_KAFKA__CONNECTIONS_MAX_REAUTH_MS": "1500"}
    with ProcessCluster(tmp_path, 1, environment) as cluster:
        assert kraft_ctl(cluster, "user", "create", "ann", text=PASSWORD).returncode == 0
        with Connection("127.0.0.1", cluster.nodes[1].kafka, 60, access=Access(Login("ann", PASSWORD))) as connection:
            time.sleep(3)  # the node ends the login meanwhile
            assert connection.send(MetadataRequest(topics=[]), MetadataResponse, 9).brokers
