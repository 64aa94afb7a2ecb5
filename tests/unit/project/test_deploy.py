"""The files of deploy/: alert rules, dashboard, systemd unit. Tests that need promtool or systemd-analyze are skipped without them."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from cli.exits import Exit
from tests.unit.project.deployed import DEPLOY, ROOT, RULES, named_metrics, panels


def promtool(*arguments: object) -> None:
    program = shutil.which("promtool")
    if program is None:
        pytest.skip("promtool is not installed (Debian package prometheus)")
    done = subprocess.run([program, *map(str, arguments)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_metrics_that_rules_and_dashboard_name_are_in_the_source() -> None:
    """Fast; `tests/integration/commands/test_operations_pages.py` asks a real node."""
    source = "".join(file.read_text() for file in (ROOT / "broker" / "node" / "health").glob("*metrics.py"))
    assert len(named_metrics()) > 20
    assert {name for name in named_metrics() if f'"{name}"' not in source} == set()


def test_problem_codes_of_the_rules_exist() -> None:
    codes = re.findall(r'code="(\w+)"', RULES.read_text())
    documented = (ROOT / "docs" / "reference" / "admin-api.md").read_text()
    assert codes and [code for code in codes if f"`{code}`" not in documented] == []


def test_every_alert_names_a_page() -> None:
    text = RULES.read_text()
    pages = re.findall(r"runbook: (\S+)", text)
    assert len(pages) == text.count("- alert:") and all((ROOT / page).exists() for page in pages)


def test_no_two_alerts_have_one_name() -> None:
    names = [name for file in RULES.parent.glob("*.rules.yml") for name in re.findall(r"alert: (\w+)", file.read_text())]
    assert len(names) == len(set(names)) > 20


@pytest.mark.parametrize(
    ("code", "alert"),
    [("backup_behind", "ChronikBackupBehind"), ("backup_not_collected", "ChronikBackupNotCollected"), ("remote_not_owner", "ChronikBucketNotOwned")],
)
def test_a_problem_of_the_backup_fires_one_alert(code: str, alert: str, tmp_path: Path) -> None:
    firing = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "15m"}
    test = {
        "interval": "1m",
        "input_series": [{"series": f'chronik_problems{{code="{code}"}}', "values": "1x20"}],
        "promql_expr_test": [{**firing, "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}]}],
    }
    (tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", tmp_path / "tests.json")


@pytest.mark.parametrize(
    ("success", "deadline", "status", "summary"),
    [
        ("0+60x70", "600+60x70", 0, None),
        ("60x70", "259200x70", 0, None),
        ("60x70", "600x70", 0, "its last success was at 1970-01-01 00:01:00 +0000 UTC"),
        ("0x70", "600x70", 4, "no success is known"),
        ("0x70", "86400x70", 0, None),
        ("60x30 1860x40", "600x30 86400x40", 0, None),
        ("60x70", "600x70", -2, None),
    ],
    ids=["frequent", "weekend", "failing", "never, and stopped", "new", "recovered", "paused"],
)
def test_a_schedule_without_a_success_by_its_deadline_fires_an_alert(success, deadline, status, summary, tmp_path):
    values = {
        "chronik_schedule_last_success_timestamp_seconds": success,
        "chronik_schedule_deadline_timestamp_seconds": deadline,
        "chronik_consumer_status": f"{status}x70",
    }
    labels = {"group": "schedule.report", "severity": "warning"}
    annotations = {"summary": f"schedule.report is overdue; {summary}", "runbook": "docs/guides/schedules.md"}
    alerts = [{"exp_labels": labels, "exp_annotations": annotations}] if summary else []
    test = {
        "interval": "1m",
        "input_series": [{"series": f'{name}{{group="schedule.report",instance="a"}}', "values": text} for name, text in values.items()],
        "alert_rule_test": [{"alertname": "ChronikScheduleOverdue", "eval_time": "60m", "exp_alerts": alerts}],
    }
    (tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", tmp_path / "tests.json")


@pytest.mark.parametrize(
    ("by_exception", "fires"),
    [
        ({"KeyError": "9x20"}, True),
        ({"OSError": "9 stale " * 5, "KeyError": "_ 9 stale 9 stale 9 stale 9 stale 9 9"}, True),
        ({"KeyError": "9x7 stale"}, False),
    ],
    ids=["one exception", "alternating exceptions", "has succeeded"],
)
def test_a_task_that_always_fails_fires_one_alert_with_its_exception(by_exception, fires, tmp_path):
    name = 'chronik_share_failing_task_jobs{group="g",topic="jobs",task="shop.pay",exception="%s"}'
    series = {name % exception: values.strip() for exception, values in by_exception.items()}
    series['chronik_consumer_status{group="g"}'] = "-1x20" if fires else "-1x7 0x12"
    labels = {"group": "g", "topic": "jobs", "task": "shop.pay", "severity": "warning"}
    summary = "Task shop.pay of group g has failed 9 times in a row, the last time with KeyError"
    alert = {"exp_labels": labels, "exp_annotations": {"summary": summary, "runbook": "docs/operations/queues.md"}}
    test = {
        "interval": "1m",
        "input_series": [{"series": one, "values": values} for one, values in series.items()],
        "alert_rule_test": [
            {"alertname": "ChronikTaskAlwaysFails", "eval_time": "10m", "exp_alerts": [alert] if fires else []},
            {"alertname": "ChronikJobsFailing", "eval_time": "10m", "exp_alerts": []},
        ],
    }
    (tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": [test]}))
    promtool("test", "rules", tmp_path / "tests.json")


def test_prometheus_accepts_configuration_and_rules() -> None:
    promtool("check", "config", DEPLOY / "prometheus" / "prometheus.yml")


def test_prometheus_accepts_the_dashboard(tmp_path: Path) -> None:
    rules = [{"record": f"panel:{number}", "expr": expr.replace("$__rate_interval", "1m")} for number, expr in enumerate(panels())]
    (tmp_path / "rules.json").write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))  # JSON is YAML
    promtool("check", "rules", tmp_path / "rules.json")


def test_alerts_fire(tmp_path: Path) -> None:
    """Only for the situation that they are about."""
    series = {
        'up{job="chronik",instance="a"}': "1x4 0x20",
        'chronik_problems{code="quorum_at_risk",instance="b"}': "0x4 1x20",
        'chronik_wal_disk_full{instance="a"}': "0x24",
        'chronik_raft_term{partition="__meta",instance="b"}': "5x24",
    }
    expected = {"ChronikNodeDown": 1, "ChronikQuorumAtRisk": 1, "ChronikDiskFull": 0, "ChronikFrequentElections": 0, "ChronikNoLeader": 0}
    text = RULES.read_text()
    assert all(f"alert: {name}\n" in text for name in expected)
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in series.items()],
            "promql_expr_test": [
                {
                    "expr": f'count(ALERTS{{alertname="{name}",alertstate="firing"}}) or vector(0)',
                    "eval_time": "15m",
                    "exp_samples": [{"labels": "{}", "value": count}],
                }
                for name, count in expected.items()
            ],
        }
    ]
    (tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "1m", "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.json")


def test_alerts_of_workers_fire_just_above_their_thresholds(tmp_path: Path) -> None:
    rules = RULES.with_name("workers.rules.yml")
    series = {  # below, above
        'chronik_worker_up{worker="0"}': ("1", "0"),
        'chronik_worker_memory_bytes{worker="0"}': ("84", "86"),
        'chronik_worker_memory_limit_bytes{worker="0"}': ("100", "100"),
        "chronik_workers_memory_limit_bytes": ("100", "100"),
        'chronik_worker_cpu_ratio{worker="0"}': ("0.79", "0.81"),
        'chronik_request_errors_total{worker="0",api="Fetch"}': ("0+4", "0+6"),
        'chronik_requests_total{worker="0",api="Fetch"}': ("0+100", "0+100"),
        'chronik_worker_response_seconds{worker="0"}': ("1.9", "2.1"),
        'chronik_worker_restarts_total{worker="0"}': ("0+0.15", "0+0.18"),
        'chronik_worker_ipc_errors_total{worker="0",error="timeout"}': ("0+9", "0+11"),
        'chronik_worker_ipc_messages_total{worker="0"}': ("0+100", "0+100"),
    }
    firing = {"expr": 'count(ALERTS{alertstate="firing"}) or vector(0)', "eval_time": "65m"}
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": name, "values": f"{values[side]}x70"} for name, values in series.items()],
            "promql_expr_test": [{**firing, "exp_samples": [{"labels": "{}", "value": count}]}],
        }
        for side, count in enumerate((0, rules.read_text().count("- alert:")))
    ]
    (tmp_path / "tests.json").write_text(json.dumps({"rule_files": [str(rules)], "evaluation_interval": "1m", "tests": tests}))
    promtool("test", "rules", tmp_path / "tests.json")


def test_systemd_does_not_restart_a_node_that_needs_a_person() -> None:
    """After a failed fsync, a restart could hide the loss of the disk's data (docs/adr/0005-fsync-failure.md)."""
    found = re.search(r"RestartPreventExitStatus=(.*)", (DEPLOY / "chronik.service").read_text())
    assert found and {int(code) for code in found[1].split()} == {Exit.USAGE, Exit.DATA_DIRECTORY, Exit.DISK, Exit.DAMAGE}


def test_systemd_restarts_a_node_after_any_other_end():
    """With `on-failure`, an end by SIGHUP, SIGINT, SIGTERM or SIGPIPE would count as clean."""
    assert "Restart=always" in (DEPLOY / "chronik.service").read_text().splitlines()


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("systemd-analyze is not installed")
    unit = tmp_path / "chronik.service"  # without the installed program, which the check looks for
    unit.write_text((DEPLOY / "chronik.service").read_text().replace("/opt/chronik/bin/chronik-server", "/bin/true"))
    done = subprocess.run([program, "verify", str(unit)], capture_output=True, text=True, check=False)
    assert (done.returncode, [line for line in done.stderr.splitlines() if "chronik.service" in line]) == (0, [])
