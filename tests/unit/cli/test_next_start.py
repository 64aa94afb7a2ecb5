"""What a running node finds when it checks its configuration and its peers again."""

import socket

import pytest

from broker.config import single_node
from broker.node.health.restart_watch import why_no_connection
from cli.config import load, node_config
from cli.next_start import obstacles_to_restart


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("kafka_port = [", "not valid TOML"),
        ("kafka_prot = 1", "unknown key"),
        (None, "chronik.toml"),
        ('[kafka_tls]\ncert_file = "/missing/node.pem"', "/missing/node.pem"),
    ],
)
def test_a_changed_file_is_checked(tmp_path, text, cause):
    file = tmp_path / "chronik.toml"
    file.write_text("")
    with socket.create_server(("127.0.0.1", 0)) as own:
        settings = load({"data_dir": str(tmp_path), "kafka_host": "127.0.0.1", "kafka_port": own.getsockname()[1]}, {}, file)
        running = node_config(settings)
        assert obstacles_to_restart(running, settings.load_again) == [], "its own ports are no obstacle"
        if text is None:
            file.unlink()
        else:
            file.write_text(text)
        assert cause in obstacles_to_restart(running, settings.load_again)[0]


def test_a_peer_that_takes_no_new_connection_is_found(tmp_path):
    with socket.socket() as peer:
        peer.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{peer.getsockname()[1]}"
        assert why_no_connection(single_node(tmp_path), address)
        peer.listen()
        assert why_no_connection(single_node(tmp_path), address) == ""
