"""The bucket layer against the rules and faults of real stores, which `tests.support.object_store` plays on loopback."""

import os
from dataclasses import replace

import pytest

from broker.config import RemoteConfig
from broker.remote import bucket as bucket_module
from broker.remote import clients
from broker.remote.bucket import BucketError, MissingBucket, MissingObject, Patience, RefusedDeletion, TransientError, open_bucket
from broker.remote.causes import cause_of
from broker.remote.owner import Owner, check_rights, read_owner, write_owner
from tests.support.certificates import make_authority, make_certificate
from tests.support.object_store import ACCESS_KEY, ObjectStore


@pytest.fixture(autouse=True)
def no_variables(monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


@pytest.fixture
def no_retries(monkeypatch):
    monkeypatch.setitem(clients._RETRIES, "max_retries", 0)
    monkeypatch.setattr(bucket_module, "FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(bucket_module, "CONFLICT_PAUSE_S", 0.001)


@pytest.fixture
def store():
    with ObjectStore() as running:
        yield running


def error_of(call, *arguments):
    with pytest.raises(BucketError) as caught:
        call(*arguments)
    return type(caught.value), str(caught.value)


CALLS = {
    "read": lambda bucket: bucket.get("a"),
    "write": lambda bucket: bucket.put("a", b"1"),
    "create": lambda bucket: bucket.create("b", b"1"),
    "list": lambda bucket: bucket.list("a"),
    "folders": lambda bucket: bucket.folders("a"),
    "delete": lambda bucket: bucket.delete(["a"]),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
@pytest.mark.parametrize(("status", "cause"), [(503, "503 SlowDown"), (429, "429 TooManyRequests"), (0, "closed early")])
def test_patience_outlasts_a_fault_that_passes(store, no_retries, call, status, cause):
    store.objects["prefix/a"] = b"1"
    store.fail(status, count=4)
    kind, text = error_of(call, open_bucket(store.config()))
    assert kind is TransientError and cause in text
    reported = []
    call(open_bucket(store.config(), Patience(60, reported.append)))
    assert [str(error) for error in reported] == [text] * 3


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_nobody_waits_for_a_missing_right_or_bucket(store, call):
    store.fail(403, count=1)
    kind, text = error_of(call, open_bucket(store.config(), Patience(60, pytest.fail)))
    assert kind is (RefusedDeletion if call is CALLS["delete"] else BucketError) and "403 AccessDenied" in text
    kind, text = error_of(call, open_bucket(replace(store.config(), url="s3://gone/prefix"), Patience(60, pytest.fail)))
    assert kind is MissingBucket and "the bucket does not exist" in text


def test_patience_ends(store, no_retries):
    store.fail(503)
    assert error_of(open_bucket(store.config(), Patience(0.007)).get, "a")[0] is TransientError
    assert store.count() == 4


def test_a_key_is_not_shown_even_if_the_store_repeats_it(store):
    _, text = error_of(open_bucket(replace(store.config(), access_key="otherkey")).list)
    assert "InvalidAccessKeyId" in text and "otherkey" not in text


def test_a_closed_port_is_named_and_may_open(no_retries):
    with ObjectStore() as store:
        config = store.config()
    kind, text = error_of(open_bucket(config).get, "a")
    assert kind is TransientError and "Connection refused" in text


def test_a_refused_certificate_is_named_and_its_advice_helps(tmp_path, monkeypatch, no_retries):
    authority = make_authority(tmp_path)

    def fault_with(*certificate):
        with ObjectStore(certificate) as store:
            kind, text = error_of(open_bucket(store.config()).list)
        assert kind is BucketError
        return text

    monkeypatch.setenv("SSL_CERT_FILE", str(make_authority(tmp_path, "other")))
    assert "(UnknownIssuer); name the file of its authority in SSL_CERT_FILE" in fault_with(*make_certificate(authority, "store"))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    assert "(CaUsedAsEndEntity); give the store a certificate with CA:FALSE" in fault_with(authority, authority.with_suffix(".key"))
    assert "(NotValidForName)" in fault_with(*make_certificate(authority, "elsewhere", "DNS:localhost"))
    with ObjectStore(make_certificate(authority, "store")) as store:
        check_rights(open_bucket(store.config()), "x")


def test_a_store_without_tls_is_told_from_one_that_is_away(store, no_retries):
    store.RequestHandlerClass = lambda connection, *_: (connection.recv(4096), connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n"))
    kind, text = error_of(open_bucket(replace(store.config(), endpoint=store.endpoint.replace("http", "https"))).list)
    assert kind is BucketError and "does not speak TLS" in text


def test_an_unknown_text_is_passed_on():
    assert cause_of("Something new\n\nDebug source:\nInner") == cause_of("Something new")
    assert cause_of("Something new").reason == "Something new"


def test_only_a_write_makes_a_directory(tmp_path):
    bucket = open_bucket(RemoteConfig(url=f"file://{tmp_path}/gone"))
    bucket.delete(["a"])
    assert (error_of(bucket.get, "a")[0], bucket.list(), bucket.folders("topics"), os.listdir(tmp_path)) == (MissingObject, [], [], [])
    bucket.put("a", b"1")
    assert bucket.get("a") == b"1"


def test_deletions_go_in_batches_and_listings_in_pages(store):
    store.objects = {f"prefix/data/{number:04}": b"" for number in range(2100)}
    bucket = open_bucket(store.config())
    names = [one.name for one in bucket.list("data")]
    assert (len(names), store.count("list")) == (2100, 3)
    bucket.delete([*names, "data/never there"])
    assert (store.objects, store.count("delete")) == ({}, 3)


def test_a_store_without_batches_names_the_variable_that_helps(store, monkeypatch, no_retries):
    store.bulk_deletes = False
    assert error_of(open_bucket(store.config()).delete, ["a"])[1].endswith("set AWS_DISABLE_BULK_DELETE=true")
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", "true")
    check_rights(open_bucket(store.config()), "x")
    assert not store.objects


def test_a_refused_deletion_is_named_and_spares_only_its_object(store):
    store.objects = dict.fromkeys(("prefix/a", "prefix/held", "prefix/z"), b"")
    store.undeletable = "held"
    kind, text = error_of(open_bucket(store.config()).delete, ["a", "held", "z"])
    assert kind is RefusedDeletion and "refuses prefix/held with AccessDenied" in text
    assert list(store.objects) == ["prefix/held"]


@pytest.mark.parametrize("first", [CALLS["write"], CALLS["create"]], ids=["write", "create"])
def test_object_lock_gets_checksums_after_one_refusal(store, first):
    store.object_lock = store.versioned = True
    bucket = open_bucket(store.config())
    first(bucket)
    check_rights(bucket, "x")
    assert (len(store.objects), store.count(status=400)) == (1, 1)


def test_one_write_a_second_to_a_name_is_enough(store):
    store.one_write_a_second = True
    check_rights(open_bucket(store.config()), "x")
    assert store.count(status=429) and not store.objects


def test_a_conflict_with_a_rival_that_fails_leaves_the_name_free(store, no_retries):
    bucket = open_bucket(store.config())
    store.fail(409, count=2, verb="write")
    owner = Owner(1, "token", "own", "own", "")
    assert write_owner(bucket, owner) == read_owner(bucket) == owner
    assert [one.status for one in store.requests[:5]] == [409, 404, 409, 404, 200]
    store.fail(409, verb="write")
    assert error_of(bucket.create, "a", b"")[0] is TransientError


@pytest.mark.parametrize(("redirects", "advice"), [(False, 'set remote.region = "eu-west-1"'), (True, "set remote.region to the bucket's")])
def test_another_region_is_demanded(store, redirects, advice):
    config = store.config()
    store.region = "eu-west-1"
    store.redirects = redirects
    for call in CALLS.values():
        kind, text = error_of(call, open_bucket(config))
        assert kind is not TransientError and text.endswith(advice)
    check_rights(open_bucket(replace(config, region="eu-west-1")), "x")


def test_configured_values_beat_all_variables(store, monkeypatch):
    with ObjectStore() as other:
        variables = dict.fromkeys(("ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3"), other.endpoint)
        variables |= dict.fromkeys(("REGION", "DEFAULT_REGION", "BUCKET", "SESSION_TOKEN"), "other")
        for name, value in (variables | {"SKIP_SIGNATURE": "true"}).items():
            monkeypatch.setenv(f"AWS_{name}", value)
        check_rights(open_bucket(store.config()), "x")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "other")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "other")
        check_rights(open_bucket(store.config()), "x")
        assert not other.requests


def test_a_session_token_goes_with_its_own_key(store, monkeypatch):
    store.session_token = "token"
    variables = {"ENDPOINT_URL_S3": store.endpoint, "REGION": store.region, "SESSION_TOKEN": "token"}
    for name, value in (variables | {"ACCESS_KEY_ID": ACCESS_KEY, "SECRET_ACCESS_KEY": "secret"}).items():
        monkeypatch.setenv(f"AWS_{name}", value)
    check_rights(open_bucket(RemoteConfig(url=store.config().url)), "x")
    check_rights(open_bucket(store.config()), "x")
    assert store.count(status=400) == 0


def test_variables_for_the_connection_act(store, monkeypatch, no_retries):
    config = replace(store.config(), endpoint="")
    for name, value in {"ENDPOINT_URL_S3": store.endpoint, "ALLOW_HTTP": "false", "TIMEOUT": "10ms"}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    kind, text = error_of(open_bucket(config).list)
    assert kind is BucketError and "without TLS, which is not allowed" in text
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
    store.delay_s = 5
    kind, text = error_of(open_bucket(config).list)
    assert kind is TransientError and "has not answered in time" in text


@pytest.mark.parametrize("prefix", ["a/b/", "a%20b", "a b", "ä+~", "a%25b", ""])
def test_a_prefix_means_what_it_means_to_the_library(store, prefix):
    from obstore.store import from_url

    config = store.config(prefix)
    keys = {"endpoint": store.endpoint, "region": store.region, "access_key_id": ACCESS_KEY, "secret_access_key": "secret"}
    from_url(config.url.rstrip("/"), client_options={"allow_http": True}, **keys).put("a", b"1")
    assert open_bucket(config).get("a") == b"1"
