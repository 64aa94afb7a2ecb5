"""What the commands add to a broker's refusal of a setting."""

from __future__ import annotations

import pytest

from broker.settings import validate_topic_config
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import KafkaError
from cli.ctl.exits import explain
from cli.ctl.setting_advice import advice_for, warning_for_broker


@pytest.mark.parametrize(
    ("name", "value", "ending"),
    [
        ("retention.msec", "5", "did you mean retention.ms?"),
        ("retention.ms", "7d", "write retention.ms=604800000"),
        ("retention.bytes", "1GiB", "write retention.bytes=1073741824"),
        ("retention.ms", "long", "write a whole number"),
        ("xyz", "1", "xyz (INVALID_CONFIG)"),
    ],
)
def test_a_refusal_says_what_to_write(name, value, ending):
    with pytest.raises(KafkaError) as refused:
        validate_topic_config(name, value)
    assert str(explain(RefusedError("change", refused.value.code, refused.value.message))).endswith(ending)


@pytest.mark.parametrize(("value", "ending"), [("2d", "log.retention.hours=48"), ("90m", "a whole number of hours")])
def test_a_duration_is_given_in_the_unit_of_its_setting(value, ending):
    assert advice_for(f"Invalid value {value} for configuration log.retention.hours: Not a number of type INT").endswith(ending)


def test_only_a_mistyped_broker_setting_gets_a_warning():
    assert warning_for_broker("log.retention.msec").endswith("did you mean log.retention.ms?")
    assert warning_for_broker("log.retention.ms") == warning_for_broker("my.own.setting") == ""
