"""`enlarge.py NAMESPACE SIZE CLAIM...`: raises volume claims to `storage.size`. The job's deadline ends a wait for a claim."""

import sys
import time

from kube_api import ApiError, ask

POLL_S = 2


def is_bound(path: str) -> bool:
    """Only a claim with a volume can grow. That of a new pod may not even exist yet."""
    try:
        return bool(ask(path)["status"].get("phase") == "Bound")
    except ApiError as error:
        if error.status != 404:
            raise
        return False


def enlarge(namespace: str, size: str, claim: str) -> None:
    path = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}"
    while not is_bound(path):
        print(f"{claim} has no volume yet", flush=True)
        time.sleep(POLL_S)
    ask(path, {"spec": {"resources": {"requests": {"storage": size}}}})
    print(f"{claim} now asks for {size}", flush=True)


if __name__ == "__main__":
    namespace, size, *claims = sys.argv[1:]
    for claim in claims:
        try:
            enlarge(namespace, size, claim)
        except OSError as error:
            sys.exit(f"{claim} cannot grow to {size}: {error}; its storage class needs allowVolumeExpansion. Or set storage.size back")
