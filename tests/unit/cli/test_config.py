"""Configuration: precedence, origins, error messages, derived values."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.config import Seed, TlsConfig, single_node
from broker.settings.live import static_settings
from chronik._values.size import size_text
from cli.config import ConfigError, find_file, load, node_config, resolve
from cli.config.keys import KEYS
from cli.config.render import toml_lines
from cli.config.resolve import parse_seed, split_address


@pytest.fixture
def write(tmp_path):
    def make(text):
        path = tmp_path / "chronik.toml"
        path.write_text(text)
        return path

    return make


def problems(flags=None, env=None, path=None, kafka=None):
    with pytest.raises(ConfigError) as caught:
        load(flags or {}, env or {}, path, kafka)
    return caught.value.problems


def test_defaults_configure_a_single_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(resolve, "SYSTEM_DATA_DIR", tmp_path / "nowhere" / "data")
    node = node_config(load({}, {}, None))
    assert (node.node_id, node.kafka_port, node.admin_port, node.raft_port) == (1, 9092, 8080, 9093)
    assert (node.cluster_enabled, node.seeds) == (False, ())
    assert node.data_dir == tmp_path / "chronik-data"
    assert (node.raft.election_timeout_ms, node.raft.election_timeout_ms_max, node.raft.heartbeat_interval_ms) == (1000, 1500, 80)
    expected = single_node(tmp_path / "chronik-data")
    assert (node.raft, node.network, node.storage, node.kafka) == (expected.raft, expected.network, expected.storage, {})


def test_the_system_data_directory_is_used_if_writable(tmp_path, monkeypatch):
    (tmp_path / "chronik").mkdir()
    monkeypatch.setattr(resolve, "SYSTEM_DATA_DIR", tmp_path / "chronik" / "data")
    assert node_config(load({}, {}, None)).data_dir == tmp_path / "chronik" / "data"


def test_precedence_is_flag_environment_file_default(write):
    path = write("kafka_port = 1001\nadmin_port = 1002\n[cluster]\nnode_id = 7\n")
    env = {"CHRONIK_KAFKA_PORT": "2001", "CHRONIK_ADMIN_PORT": "2002"}
    settings = load({"kafka_port": "3001"}, env, path)
    shown = {name: (settings.values[name], settings.origins[name]) for name in ("kafka_port", "admin_port", "cluster.node_id", "kafka_host")}
    assert shown == {
        "kafka_port": (3001, "flag"),
        "admin_port": (2002, "environment CHRONIK_ADMIN_PORT"),
        "cluster.node_id": (7, str(path)),
        "kafka_host": ("0.0.0.0", "default"),
    }


def test_the_specific_environment_variable_overrides_the_alternative():
    assert load({}, {"RUST_LOG": "debug"}, None).text("log") == "debug"
    assert load({}, {"RUST_LOG": "debug", "CHRONIK_LOG": "warn"}, None).text("log") == "warn"


def test_the_wal_profile_can_be_set_by_its_short_variable():
    assert node_config(load({}, {"CHRONIK_WAL_PROFILE": "low"}, None)).storage.profile == "low"
    assert problems(env={"CHRONIK_WAL_PROFILE": "max"}) == [
        "cluster.storage.wal_profile is 'max', but must be one of low, medium, high, ultra (environment CHRONIK_WAL_PROFILE)"
    ]


def test_kafka_settings_from_all_sources(write):
    path = write('[kafka]\n"num.partitions" = 6\nauto.create.topics.enable = false\n')
    settings = load({}, {"CHRONIK_KAFKA__MESSAGE_MAX_BYTES": "2000"}, path, {"default.replication.factor": "3"})
    node = node_config(settings)
    assert node.kafka == {"num.partitions": "6", "auto.create.topics.enable": "false", "message.max.bytes": "2000", "default.replication.factor": "3"}
    typed = static_settings(node)
    assert (typed["num.partitions"], typed["auto.create.topics.enable"], typed["broker.id"]) == (6, False, 1)


def test_unknown_keys_are_refused_with_a_suggestion(write):
    path = write('kafka_prt = 1\n[cluster.raft]\nelection_timeout = 5\n[kafka]\n"num.partition" = 3\n[custer]\nnode_id = 1\n')
    found = problems(path=path)
    assert f"unknown key 'kafka_prt' ({path}); did you mean 'kafka_port'?" in found
    assert f"unknown key 'cluster.raft.election_timeout' ({path}); did you mean 'cluster.raft.election_timeout_ms'?" in found
    assert f"unknown Kafka setting 'num.partition' ({path}); did you mean 'num.partitions'?" in found
    assert any(problem.startswith("unknown key 'custer'") for problem in found)
    assert problems({"node_id": "2"}) == ["unknown key 'node_id' (flag); did you mean 'cluster.node_id'?"]


def test_an_unknown_environment_variable_causes_a_warning():
    settings = load({}, {"CHRONIK_OTHER": "1", "CHRONIK_KAFKA_PROT": "1", "HOME": "/"}, None)
    assert len(settings.warnings) == 2
    assert "did you mean 'CHRONIK_KAFKA_PORT'?" in settings.warnings[0]


def test_invalid_values_are_reported_with_their_origin():
    assert problems(env={"CHRONIK_KAFKA_PORT": "10.0.0.1:9092"}) == [
        "kafka_port must be a whole number, not '10.0.0.1:9092' (environment CHRONIK_KAFKA_PORT)"
    ]
    assert problems({"kafka_port": "0"}) == ["kafka_port is 0, but must be from 1 to 65535 (flag)"]
    assert problems(kafka={"num.partitions": "x"}) == ["Invalid value x for configuration num.partitions: Not a number of type INT (flag)"]
    assert problems({"kafka_port": 9092, "admin_port": 9092}) == ["kafka_port and admin_port are both 9092; give each listener its own port"]


def test_a_seed_without_id_has_its_documented_error():
    assert problems({"cluster.seed_nodes": ["node1:9093"]}) == ["seed_nodes entry 'node1:9093' has no node id; write '1@node1:9093'"]


@pytest.mark.parametrize(
    ("seed", "text"),
    [
        ("x@node1:9093", "has no numeric node id"),
        ("65536@node1:9093", "ids are from 0 to 65535"),
        ("1@node1", "the port is missing; write host:port"),
        ("1@node1:99999", "is not an address"),
        ("1@::1:9093", "is not an address"),
    ],
)
def test_invalid_seeds_are_refused(seed, text):
    with pytest.raises(ValueError, match=text):
        parse_seed(seed)


def test_valid_seeds_are_parsed():
    assert parse_seed("12@node1.internal:9093") == Seed(12, "node1.internal:9093")
    assert parse_seed("1@[::1]:9093") == Seed(1, "[::1]:9093")
    assert problems({"cluster.seed_nodes": ["1@a:1", "1@b:1"]}) == ["seed_nodes names node id 1 more than once; ids are unique"]


def test_node_ids_may_begin_at_0() -> None:
    node = node_config(load({"cluster.node_id": 0, "cluster.seed_nodes": ["0@a:9093", "1@b:9093"]}, {}, None))
    assert (node.node_id, node.seeds) == (0, (Seed(0, "a:9093"), Seed(1, "b:9093")))


@pytest.mark.parametrize(("election", "beat", "refused"), [(1000, 100, False), (1000, 101, True), (200, 20, False), (200, 21, True)])
def test_the_heartbeat_interval_must_be_at_most_a_tenth_of_the_election_timeout(election, beat, refused):
    flags = {"cluster.raft.election_timeout_ms": election, "cluster.raft.heartbeat_interval_ms": beat}
    if refused:
        assert "must be at most a tenth" in problems(flags)[0]
    else:
        assert node_config(load(flags, {}, None)).raft.election_timeout_ms_max == election * 3 // 2


def test_the_message_size_must_exceed_the_chunk_size():
    flags = {"cluster.raft.max_snapshot_chunk_size": 2097152, "cluster.network.max_message_size": 2097152}
    assert problems(flags) == ["cluster.network.max_message_size (2097152) must be more than cluster.raft.max_snapshot_chunk_size (2097152)"]
    load({**flags, "cluster.network.max_message_size": 8388608}, {}, None)


def test_encryption_needs_all_its_files():
    assert problems({"cluster.network.tls_cert_file": "/x"}) == [
        "TLS between nodes needs cluster.network.tls_key_file and cluster.network.tls_ca_file, too"
    ]
    assert "the Kafka port has no TLS" in problems({"kafka_tls.client_ca_file": "/x"})[0]
    files = {f"cluster.network.tls_{name}_file": f"/{name}" for name in ("cert", "key", "ca")}
    config = node_config(load({**files, "kafka_tls.cert_file": "/both"}, {}, None))
    assert (config.network.tls, config.listeners[0].tls) == (TlsConfig("/cert", "/key", "/ca"), TlsConfig("/both"))


def test_unsupported_storage_settings_are_reported(tmp_path):
    where = {"data_dir": str(tmp_path)}
    assert node_config(load({**where, "cluster.storage.wal_dir": str(tmp_path / "wal")}, {}, None)).storage.wal_dir == tmp_path / "wal"
    assert problems({"cluster.storage.wal_segment_size": 100_001})[0].endswith("must be a multiple of 4096; write 98304")
    assert "every record is fsynced" in load({"cluster.storage.wal_sync_mode": "periodic"}, {}, None).warnings[0]


def test_cluster_mode_is_enabled_by_addresses_and_seeds():
    seeds = {"cluster.seed_nodes": ["1@a:9093", "2@b:9093"], "cluster.node_id": 2}
    node = node_config(load(seeds, {}, None))
    assert (node.cluster_enabled, node.seeds, node.advertised_raft_address) == (True, (Seed(1, "a:9093"), Seed(2, "b:9093")), "b:9093")
    assert node_config(load({"cluster.node_addr": "127.0.0.1:7000"}, {}, None)).advertised_raft_address == "127.0.0.1:7000"
    off = node_config(load({**seeds, "cluster.enabled": "false"}, {}, None))
    assert (off.cluster_enabled, off.seeds) == (False, ())
    assert node_config(load({"cluster.enabled": True}, {}, None)).seeds == ()
    assert node_config(load({"advertised_host": "me", "cluster.enabled": True}, {}, None)).advertised_raft_address == "me:9093"


def test_the_snapshot_timeout_can_be_set_in_both_sections(write):
    text = "[cluster.raft]\ninstall_snapshot_timeout_secs = 5\n"
    assert node_config(load({}, {}, write(text))).network.install_snapshot_timeout_s == 5
    text += "[cluster.network]\ninstall_snapshot_timeout_secs = 600\n"
    assert node_config(load({}, {}, write(text))).network.install_snapshot_timeout_s == 600


def test_unreadable_files_are_refused(tmp_path, write):
    assert "does not exist" in find_problem(lambda: find_file(str(tmp_path / "x"), {}))
    assert "(CHRONIK_CONFIG) does not exist" in find_problem(lambda: find_file(None, {"CHRONIK_CONFIG": "/x/y"}))
    assert "is not valid TOML" in problems(path=write("a = "))[0]
    path = write("")
    path.write_bytes(b"\xff")
    assert "save it as UTF-8" in problems(path=path)[0]


def find_problem(action):
    with pytest.raises(ConfigError) as caught:
        action()
    return str(caught.value)


def test_the_printed_configuration_can_be_loaded_again(write):
    given_flags = {"cluster.seed_nodes": ["1@a:9093"], "data_dir": '/tmp/a "b"', "log_timestamps": "on"}
    first = load(given_flags, {}, None, {"num.partitions": "3"})
    path = write("\n".join(toml_lines(first, origin=True)))
    second = load({}, {}, path)
    again = node_config(second)
    assert replace(again, storage=replace(again.storage, given_snapshot_dir="")) == node_config(first)
    assert "kafka_port = 9092  # default" in path.read_text()
    assert '"num.partitions" = "3"  # flag' in path.read_text()


def test_settings_without_effect_cause_a_warning():
    assert load({}, {}, None, {"max.connection.creation.rate": "5", "log.preallocate": "true"}).warnings == [
        "these Kafka settings are accepted, but not implemented; they have no effect: max.connection.creation.rate"
    ]


def test_sizes_are_printed_with_units():
    assert [size_text(size) for size in (5, 1536, 3 * 1024**2, 2048 * 1024**4)] == ["5 B", "1.5 KiB", "3.0 MiB", "2048.0 TiB"]


@given(st.sampled_from(sorted(KEYS)), st.one_of(st.text(max_size=20), st.integers(), st.booleans(), st.lists(st.text(max_size=5)), st.floats()))
def test_any_value_is_accepted_or_refused_with_the_name_of_its_key(name, raw):
    try:
        node_config(load({name: raw}, {}, None))
    except ConfigError as error:
        assert error.problems


@given(st.text(max_size=30))
def test_any_address_is_parsed_or_refused(text):
    try:
        host, port = split_address(text, "x")
    except ValueError:
        return
    assert host
    assert 1 <= port <= 65_535
