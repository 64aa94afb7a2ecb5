"""`python -m tests.conformance.logins`: Kafka's Java client logs in with each mechanism, on four listeners of one node."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.conformance.java import HERE, JAVA, fetch
from tests.support.login_site import login_site


def main():
    if not (shutil.which("java") and shutil.which("mvn")):
        print("SKIPPED: needs java and mvn")
        return 0
    fetch()
    with tempfile.TemporaryDirectory() as folder, login_site(Path(folder)) as site:
        properties = {**site.servers, "folder": folder, "org.apache.kafka.sasl.oauthbearer.allowed.urls": f"{site.issuer.url}/token"}
        command = [*JAVA, *(f"-D{name}={text}" for name, text in properties.items()), str(HERE / "Logins.java")]
        return subprocess.run(command, timeout=280, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
