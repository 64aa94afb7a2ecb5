"""Mirrors in the metadata, the settings of copies, and the properties of the source's client."""

import pytest

from broker.coordinator.groups.offsets import COPIED_EPOCH
from broker.coordinator.groups.records import StoredOffset
from broker.metadata.builder import image_records
from broker.metadata.levels import MIRRORS
from broker.metadata.mirrors import Mirror, SourceAccess
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.mirrors import BeginPromotion, ChangeMirror, CreateMirror, EndPromotion, FollowAcls, FollowTopics, check_copied_acls
from broker.metadata.operations.operations import (
    ConfigChange,
    CreateAcls,
    CreatePartitions,
    DeleteTopics,
    NewTopic,
    PartitionsSpec,
    SetConfigs,
    TopicKey,
)
from broker.metadata.records import AclsChanged, FeatureLevelRaised, decode_records, encode_records
from broker.mirror.groups import follows_share, replaces
from broker.mirror.queues import CopiedPosition
from broker.mirror.settings import settings_of_copy
from broker.partition.shares import PackedProgress
from broker.settings import MAX_MESSAGE_BYTES_LIMIT, broker_settings
from broker.shares.reports.position import Position
from chronik._kafka.errors import KafkaError
from chronik._kafka.protocol._generated.describe_configs import DescribeConfigsResourceResult
from chronik._kafka.security.acls import Acl
from chronik._kafka.security.client_properties import read_access
from chronik._kafka.security.logging_in import Login, bearer_message
from cli.records import _metadata
from tests.unit.metadata.support import brokers, image_of, topic_id

pytestmark = pytest.mark.area("jobs")

ACCESS = SourceAccess(mechanism="PLAIN", user="ann", password="s3cret")
CREATE = CreateMirror(Mirror("old", ("kafka1:9092",), access=ACCESS, acls=True))
LOGIN = "security.protocol=sasl_plaintext\nsasl.mechanism=PLAIN\n"
BEARER = "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=https://issuer.example/token\n"


def follow(draft, partitions=1, number=1):
    return FollowTopics("old", ((NewTopic("t", partitions, 1, topic_id=topic_id(number)), b"source"),)).execute(draft)


@pytest.fixture
def draft():
    draft = Draft(image_of(*brokers(1), FeatureLevelRaised(MIRRORS)), ControllerPolicy())
    CREATE.execute(draft)
    follow(draft)
    return draft


def test_older_nodes_prevent_a_mirror():
    with pytest.raises(KafkaError, match="older version"):
        CREATE.execute(Draft(image_of(*brokers(1)), ControllerPolicy()))


def test_snapshots_keep_mirrors_and_dumps_hide_their_secrets(draft):
    assert image_of(*decode_records(encode_records(image_records(draft.image)))) == draft.image
    assert "s3cret" not in f"{draft.records} {draft.image} {list(map(_metadata, draft.records))}"


def test_only_the_mirror_changes_a_copy_until_it_is_promoted(draft):
    alter = SetConfigs(2, "t", (ConfigChange("retention.ms", "5"),))
    with pytest.raises(KafkaError, match="follow the source"):
        alter.execute(draft)
    assert "follow the source" in CreatePartitions((PartitionsSpec("t", 5),)).execute(draft).items[0].message
    follow(draft, partitions=2)
    with pytest.raises(KafkaError, match="new partitions"):
        BeginPromotion("old", ((topic_id(1), 1),)).execute(draft)
    BeginPromotion("old", ((topic_id(1), 2),)).execute(draft)
    EndPromotion((topic_id(1),)).execute(draft)
    alter.execute(draft)
    DeleteTopics((TopicKey("t"),)).execute(draft)
    follow(draft, number=2)
    assert not draft.image.topics


def test_acls_follow_the_source_but_own_ones_stay(draft):
    own, first, second = (Acl(2, "t", 3, f"User:{name}", "*", 3, 3) for name in "abc")
    CreateAcls((own,)).execute(draft)
    FollowAcls("old", (own, first)).execute(draft)
    FollowAcls("old", (second,)).execute(draft)
    with pytest.raises(KafkaError, match="cannot be stored"):
        FollowAcls("old", (first, Acl(99, "t", 3, "User:b", "*", 3, 2))).execute(draft)
    ChangeMirror("old", acls=False).execute(draft)
    FollowAcls("old", ()).execute(draft)
    assert list(draft.image.acls.values()) == [(own, second)]


@pytest.mark.parametrize(("host", "text"), [("10.0.0.0/8", "upgrade finalize"), ("localhost", "would match no client")])
def test_no_acl_is_copied_beside_one_that_would_not_be_enforced(draft, host, text):
    allow, deny = Acl(2, "t", 3, "User:a", "*", 3, 3), Acl(2, "t", 3, "User:a", host, 3, 2)
    with pytest.raises(KafkaError, match=text):
        check_copied_acls(draft.image, (allow, deny))
    with pytest.raises(KafkaError, match=text):
        FollowAcls("old", (allow, deny)).execute(draft)
    assert not draft.image.acls
    draft.add(AclsChanged(added=(deny,)))  # Version 0.2.0 has copied it; the others are still followed.
    FollowAcls("old", (allow, deny)).execute(draft)
    assert list(draft.image.acls.values()) == [(deny, allow)]


@pytest.mark.parametrize(("name", "pattern"), [("t", 3), ("t", 4), ("*", 3)])
def test_acls_of_what_has_moved_no_longer_follow_the_source(draft, name, pattern):
    kept, revoked, late = (Acl(2, name, pattern, f"User:{user}", "*", 3, 3) for user in "abc")
    group, other, new = Acl(3, "g", 3, "User:a", "*", 3, 3), Acl(2, "u", 3, "User:a", "*", 3, 3), Acl(3, "h", 3, "User:d", "*", 3, 3)
    FollowAcls("old", (kept, revoked, group, other)).execute(draft)
    BeginPromotion("old", ((topic_id(1), 1),)).execute(draft)
    draft.add(AclsChanged(removed=(revoked,)))
    for _ in range(2):
        FollowAcls("old", (revoked, late, new)).execute(draft)
    assert {acl for acls in draft.image.acls.values() for acl in acls} == {kept, group, new}


def test_the_older_limit_of_timestamps_is_kept():
    old = DescribeConfigsResourceResult(name="message.timestamp.difference.max.ms", value=str(2**63 - 1), config_source=5)
    assert settings_of_copy([old], broker_settings({}), 1) == ({"message.timestamp.after.max.ms": old.value}, [])


def test_settings_of_a_copy():
    described = [
        ("retention.ms", "-1", 4),
        ("segment.ms", "604800000", 5),
        ("message.format.version", "2.8-IV1", 5),
        ("leader.replication.throttled.replicas", "0:1", 1),
        ("max.message.bytes", "2000000000", 1),
        ("min.insync.replicas", "2", 3),
        ("preallocate", "true", 1),
        ("vendor.tier", "true", 1),
    ]
    results = [DescribeConfigsResourceResult(name=name, value=value, config_source=source) for name, value, source in described]
    settings, differences = settings_of_copy(results, broker_settings({}), 1)
    assert settings == {"retention.ms": "-1", "max.message.bytes": str(MAX_MESSAGE_BYTES_LIMIT), "preallocate": "true"}
    assert [text.partition("=")[0] for text in differences] == [name for name, _, _ in described[4:]]


@pytest.mark.parametrize(("known", "epoch", "replaced"), [(9, COPIED_EPOCH, True), (5, COPIED_EPOCH, False), (9, -1, False), (3, 1, True)])
def test_a_copied_offset_never_takes_back_a_local_commit(known, epoch, replaced):
    assert replaces(StoredOffset(5, COPIED_EPOCH, "", 0), StoredOffset(known, epoch, "", 0), settled=2) == replaced


@pytest.mark.parametrize("settled", [None, 5])
def test_a_group_that_is_reset_here_stays_reset_while_the_source_stands_still(settled):
    assert not replaces(StoredOffset(5, COPIED_EPOCH, "", 0), StoredOffset(0, -1, "", 0), settled=settled)


def test_a_share_group_follows_only_a_source_that_moves():
    cases = [(None, 5), (0, 5), (9, 5), (9, None), (3, None), (3, 3), (9, 9)]
    assert [follows(known, settled) for known, settled in cases] == [True, False, False, False, True, True, True]


def test_a_first_round_takes_back_nothing_that_members_have_finished_here():
    assert [follows(5, None, lag) for lag in (1, 2, 3)] == [False, False, True]
    assert follows(9, None, had_members=False)


def follows(known, settled, lag=0, had_members=True):
    """The source's position begins at offset 5, has two unfinished jobs, and the digest 5."""
    here = None if known is None else Position(start_offset=known, lag=lag)
    return follows_share(CopiedPosition(PackedProgress(5, []), 5, 2, 5), here, settled, False, had_members)


@pytest.mark.parametrize(
    "login", ["sasl.jaas.config=a.B required \\\n username=\"ann\" password='s3cret';", "sasl.username=ann\nsasl.password=s3cret"]
)
def test_client_properties(tmp_path, login):
    (tmp_path / "p").write_text(f"{LOGIN}{login}\nssl.provider=x\n", encoding="utf-16")
    assert read_access(tmp_path / "p") == (ACCESS, ["ssl.provider"])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("sasl.password=s3cret", "no security.protocol"),
        (BEARER, "clientSecret"),
        ("security.protocol=TLS", "must be one of"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI", "sasl.mechanism must be"),
        (LOGIN + 'sasl.jaas.config=a.B required username="ann" password="s3cret"', "not valid"),
        (LOGIN + "sasl.username=ann\nsasl.password=${file:s3cret}", "placeholder"),
    ],
)
def test_mistakes_in_client_properties(tmp_path, text, problem):
    (tmp_path / "p").write_text(text)
    with pytest.raises(ValueError, match=problem) as raised:
        read_access(tmp_path / "p")
    assert "s3cret" not in str(raised.value)


@pytest.mark.parametrize(
    "login",
    [
        'sasl.jaas.config=a.B required clientId="ann" clientSecret="s3cret" scope="kafka" extension_pool="p-1";',
        "sasl.oauthbearer.client.id=ann\nsasl.oauthbearer.client.secret=s3cret\nsasl.oauthbearer.scope=kafka\nsasl.oauthbearer.extensions=pool=p-1",
    ],
)
def test_client_credentials(tmp_path, login):
    (tmp_path / "p").write_text(BEARER + login)
    access, unused = read_access(tmp_path / "p")
    assert (access.user, access.password, access.scope, unused) == ("ann", "s3cret", "kafka", [])
    assert bearer_message(Login("", "token"), access.extensions) == b"n,,\x01auth=Bearer token\x01pool=p-1\x01\x01"
