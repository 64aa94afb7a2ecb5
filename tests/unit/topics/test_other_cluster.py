"""`chronik run` and `chronik outbox` follow only CHRONIK_URL, and say so to a user who names a cluster as for the other commands."""

import json

import pytest

from chronik._cluster.sources import warn_of_operators_cluster
from chronik._topics.arguments import parse


@pytest.mark.parametrize(("line", "code"), [("run shop -b prod:9092", 2), ("outbox -b prod sqlite:///a.db", 2), ("outbox status --context=prod", 3)])
def test_a_flag_for_the_cluster_is_answered_with_the_variable(line, code, capsys):
    with pytest.raises(SystemExit) as ended:
        parse(line.split())
    assert ended.value.code == code
    assert "set CHRONIK_URL=" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("variables", "warning"),
    [
        ({}, "the context names another cluster"),
        ({"CHRONIK_URL": "chronik://test"}, "whose default is the cluster in CHRONIK_URL"),
        ({"CHRONIKCTL_BOOTSTRAP_SERVERS": "test"}, "CHRONIKCTL_BOOTSTRAP_SERVERS names another cluster"),
        ({"CHRONIK_URL": "chronik://shop:secret@prod"}, None),
        ({"CHRONIKCTL_BOOTSTRAP_SERVERS": "localhost:9092"}, None),
        ({"CHRONIKCTL_CONTEXT": "unknown"}, None),
    ],
)
def test_an_operators_setting_for_another_cluster_gets_a_warning(variables, warning, monkeypatch, tmp_path):
    contexts = tmp_path / "contexts"
    contexts.write_text(json.dumps({"current": "prod", "contexts": {"prod": {"servers": "prod:9092"}}}))
    for name, value in {"CHRONIKCTL_CONFIG": str(contexts), **variables}.items():
        monkeypatch.setenv(name, value)
    warnings = []
    warn_of_operators_cluster(warnings.append)
    assert [warning in one for one in warnings] == ([] if warning is None else [True])
