"""The bucket layer on a directory and on a MinIO that the tests start on loopback."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from uuid import uuid4

import pytest

from broker.config import RemoteConfig
from broker.remote.bucket import MissingObject, open_bucket, problems_of
from broker.remote.owner import KEPT, Owner, check_rights, read_owner, write_owner
from tests.integration.minio import failure


@pytest.fixture(params=["directory", "minio"])
def bucket(request, tmp_path):
    if request.param == "directory":
        return open_bucket(RemoteConfig(url=f"file://{tmp_path}/a bucket"))
    return open_bucket(replace(request.getfixturevalue("minio"), url=f"s3://test/{uuid4().hex}"))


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
