"""Chooses advice that can be followed where this process runs: on a machine, in Chronik's image, or in a pod."""

from __future__ import annotations

import os

IMAGE_VARIABLE = "CHRONIK_IN_IMAGE"
POD_VARIABLE = "KUBERNETES_SERVICE_HOST"
IMAGE_EXTRAS = ("profile", "sql", "delta")
"""The default of deploy/Dockerfile."""


def advice_for(*, machine: str, container: str, pod: str = "") -> str:
    """`container`: for Chronik's image, and for a pod if `pod` is empty."""
    if POD_VARIABLE in os.environ:
        return pod or container
    return container if os.environ.get(IMAGE_VARIABLE) else machine


def how_to_install(extra: str, *, machine: str) -> str:
    """Advice for a missing extra of the package. A container is often read-only, and forgets what was installed in it."""
    if os.environ.get(IMAGE_VARIABLE):
        extras = ",".join(dict.fromkeys((*IMAGE_EXTRAS, extra)))
        return f"build the image with --build-arg EXTRAS={extras}"
    return advice_for(machine=machine, container=f"add chronik[{extra}] to the image of this pod")
