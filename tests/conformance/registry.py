"""franz-go's `sr` against the schema registry: before the leader of `_schemas` is killed, while it is down, and on it after its restart."""

import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from chronik.testing import Cluster


def main() -> None:
    if shutil.which("go") is None:
        print("SKIPPED: go is not installed")
        return
    with TemporaryDirectory() as directory:
        program = Path(directory, "registry")
        subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "./registry"], cwd=Path(__file__).with_name("go"), check=True)
        with Cluster(3) as kafka:
            urls = kafka.schema_registry_url.split(",")
            subprocess.run([program, ",".join(urls), "1"], check=True)
            killed = kafka.kill(leader_of=("_schemas", 0))
            lost = urls.pop(killed - 1)
            subprocess.run([program, ",".join([lost, *urls]), "2"], check=True)
            kafka.restart(killed)
            subprocess.run([program, lost, "3"], check=True)
    print("franz-go: passed")


if __name__ == "__main__":
    main()
