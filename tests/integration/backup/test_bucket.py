"""The bucket layer on a directory, and on stores that the tests start on loopback: MinIO, Azurite and our own."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from uuid import uuid4

import pytest

from broker.config import RemoteConfig
from broker.remote.bucket import DamagedObject, MissingBucket, MissingObject, open_bucket, problems_of
from broker.remote.owner import KEPT, Owner, check_rights, read_owner, write_owner
from tests.integration.support.minio import failure
from tests.support.object_store import ObjectStore


@pytest.fixture
def own(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with ObjectStore() as store:
        yield store.config()


@pytest.fixture(params=["directory", "minio", "own", pytest.param("azurite", marks=pytest.mark.slow)])
def bucket(request, tmp_path):
    if request.param == "directory":
        return open_bucket(RemoteConfig(url=f"file://{tmp_path}/a bucket"))
    config = request.getfixturevalue(request.param)
    return open_bucket(replace(config, url=f"{config.url}/{uuid4().hex}"))


def test_a_created_file_is_durable_before_it_is_listed(tmp_path, monkeypatch):
    bucket, synced = open_bucket(RemoteConfig(url=f"file://{tmp_path}")), []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_size, len(bucket.list()))))
    assert bucket.create("owners/1", b"record")
    assert synced[0] == (6, 0) and os.listdir(tmp_path / "owners") == ["1"]


def test_random_steps_match_a_dictionary(bucket):
    rng, model = random.Random(1), {}
    for _ in range(50):
        name, data, step = rng.choice(["t/a", "t/b/c", "t-1/a"]), rng.choice([b"abcdef", b"0123456789"]), rng.randrange(3)
        if step == 0:
            bucket.put(name, data)
            model[name] = data
        elif step == 1:
            assert bucket.create(name, data) == (model.setdefault(name, data) == data)
        else:
            bucket.delete([name])
            model.pop(name, None)
        assert [one[:2] for one in bucket.list("t")] == sorted((key, len(value)) for key, value in model.items() if key.startswith("t/"))
        if name in model:
            assert (bucket.get(name), bucket.get(name, 2), bucket.get(name, 1, 4)) == (model[name], model[name][2:], model[name][1:4])
            assert name in failure(bucket.get, name, 1, 11)
        else:
            with pytest.raises(MissingObject, match=name):
                bucket.get(name)


def test_one_of_four_racing_clusters_gets_the_prefix(bucket):
    assert read_owner(bucket) is None
    with ThreadPoolExecutor(4) as pool:
        for number in range(1, 6):
            (winner,) = set(pool.map(partial(write_owner, bucket), [Owner(number, name, name, name, "") for name in "abcd"]))
            assert (read_owner(bucket), winner.number) == (winner, number)
    assert len(bucket.list()) == KEPT
    assert write_owner(bucket, Owner(1, "late", "e", "e", "")) == winner


def test_a_batch_of_deletions_passes_over_missing_objects(bucket):
    for name in "bcd":
        bucket.put(f"t/{name}", b"1")
    assert [one.name for one in bucket.list("t", after="t/b")] == ["t/c", "t/d"]
    bucket.delete(f"t/{name}" for name in "abxd")
    assert [one.name for one in bucket.list()] == ["t/c"]


def test_a_short_object_is_damaged(bucket):
    bucket.put("a", b"123")
    for start in (0, 3, 5):
        with pytest.raises(DamagedObject):
            bucket.get("a", start, 9)


@pytest.mark.parametrize("store", ["minio", pytest.param("azurite", marks=pytest.mark.slow)])
def test_a_missing_bucket_is_no_missing_object(request, store):
    config = request.getfixturevalue(store)
    with pytest.raises(MissingBucket):
        open_bucket(replace(config, url=f"{config.url}-gone")).get("a")


def test_check_leaves_nothing_behind(bucket):
    check_rights(bucket, "x")
    assert not bucket.list()


def test_wrong_key_is_reported_but_not_shown(minio):
    error = failure(check_rights, open_bucket(replace(minio, secret_key="wrongsecret")), "x")
    assert error.startswith("cannot write s3://test/checks/x")
    assert "wrongsecret" not in error


@pytest.mark.parametrize("url", ["bucket", "s3://", "s3://[", "file://relative", "s3://key:hush@bucket", "az://bucket?sig=hush"])
def test_bad_url_is_refused_but_not_shown(url):
    (problem,) = problems_of(RemoteConfig(url=url))
    assert "hush" not in problem
