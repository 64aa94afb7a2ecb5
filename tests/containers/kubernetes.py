"""A Kubernetes of one machine, with its own kubelet, proxy and name server. Call `start` on a sealed machine."""

import json
import secrets
from pathlib import Path

from tests.containers import images, machine
from tests.containers.machine import ADDRESS, BRIDGE, state
from tests.containers.programs import run
from tests.support.certificates import make_authority, make_certificate
from tests.support.processes import wait_until

PODS = "10.88.0.0/24"
PODS_IPV6 = "fd88::/64"
SERVICES = "10.96.0.0/16"
SERVICES_IPV6 = "fd96::/112"
ZONE = "zone-a"
GROWING, FIXED = "growing", "fixed"
"""The storage classes. The first is the default."""
START_S = 240
CTR = ("ctr", "--namespace", "k8s.io")
NAME_SERVER = """
cluster.local {{
    bind {address}
    kubernetes cluster.local {{
        kubeconfig {state}/kubeconfig test
        ttl 30
    }}
    cache 30
}}
. {{
    bind {address}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def apply(*objects):
    run(["kubectl", "apply", "-f", "-"], json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def start(stack):
    authority = make_authority(state() / "tls")
    certificate, key = make_certificate(authority, "machine", f"IP:{ADDRESS},IP:10.96.0.1")
    signer = state() / "tls/accounts.key"
    run(["openssl", "genrsa", "-out", signer, "2048"])
    _write_login(authority)
    set_pod_networks(PODS)
    run(["ip", "route", "add", SERVICES, "dev", BRIDGE])

    machine.start(stack, "etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync")
    _start_api_server(stack, certificate, key, signer)
    _load_images()
    wait_until("the API server", lambda: run(["kubectl", "get", "--raw", "/readyz"]), START_S)
    login = f"--kubeconfig={state()}/kubeconfig"
    accounts = (f"--service-account-private-key-file={signer}", f"--root-ca-file={authority}")
    machine.start(stack, "kube-controller-manager", login, "--leader-elect=false", *accounts, "--flex-volume-plugin-dir=/var/lib/plugins")
    machine.start(stack, "kube-scheduler", login, "--leader-elect=false")
    _start_kubelet(stack, login, authority)
    machine.start(stack, "kube-proxy", login, f"--cluster-cidr={PODS}", "--conntrack-max-per-core=0", "--oom-score-adj=0")
    (state() / "Corefile").write_text(NAME_SERVER.format(address=ADDRESS, state=state()))
    machine.start(stack, "coredns")

    apply(_storage_class(GROWING), _storage_class(FIXED))
    wait_until("the kubelet", lambda: run(["kubectl", "wait", "--for=condition=Ready", "--timeout=5s", "node/machine"]), START_S)


def _write_login(authority):
    token = secrets.token_hex(16)
    (state() / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    configure = ["kubectl", "config"]
    run([*configure, "set-cluster", "test", f"--server=https://{ADDRESS}:6443", f"--certificate-authority={authority}"])
    run([*configure, "set-credentials", "admin", f"--token={token}"])
    run([*configure, "set-context", "test", "--cluster=test", "--user=admin"])
    run([*configure, "use-context", "test"])


def _start_api_server(stack, certificate, key, signer):
    flags = {
        "etcd-servers": "http://127.0.0.1:2379",
        "advertise-address": ADDRESS,
        "service-cluster-ip-range": f"{SERVICES},{SERVICES_IPV6}",
        "tls-cert-file": certificate,
        "tls-private-key-file": key,
        "token-auth-file": "tokens",
        "authorization-mode": "RBAC",
        "watch-cache": "false",  # it needs a newer etcd
        "kubelet-client-certificate": certificate,
        "kubelet-client-key": key,
        "kubelet-preferred-address-types": "InternalIP",
        "service-account-key-file": signer,
        "service-account-signing-key-file": signer,
        "service-account-issuer": "https://kubernetes.default.svc",
    }
    machine.start(stack, "kube-apiserver", *(f"--{name}={value}" for name, value in flags.items()))


def _start_kubelet(stack, login, authority):
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": str(authority)}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "oomScoreAdj": 0,
        "failSwapOn": False,
        "volumePluginDir": "/var/lib/plugins",
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
        "syncFrequency": "10s",  # so soon does a changed Secret reach its pods
    }
    (state() / "kubelet.json").write_text(json.dumps(settings))
    machine.start(stack, "kubelet", login, "--config=kubelet.json", f"--node-ip={ADDRESS}", f"--node-labels=topology.kubernetes.io/zone={ZONE}")


def _load_images():
    """That takes minutes, so containerd keeps them from the last run. It lists each image under its id, too."""
    wanted = {run(["docker", "inspect", "--format={{.Id}}", image]).strip(): image for image in (images.PAUSE, images.CURRENT, images.PREVIOUS)}
    present = set(run([*CTR, "images", "list", "--quiet"]).split())
    for name in present - wanted.keys():
        if name.startswith("sha256:"):
            run([*CTR, "images", "remove", name])
    for id_ in wanted.keys() - present:
        run(["sh", "-c", f"docker save {wanted[id_]} | {' '.join(CTR)} images import -"], seconds=900)


def set_pod_networks(*subnets):
    """New pods get an address in each. The first is their main one."""
    addresses = {"type": "host-local", "ranges": [[{"subnet": subnet}] for subnet in subnets]}
    bridge = {"type": "bridge", "bridge": BRIDGE, "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
    file = Path("/etc/cni/net.d/pods.conflist")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))


def _storage_class(name):
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": name, "annotations": {"storageclass.kubernetes.io/is-default-class": json.dumps(name == GROWING)}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": name == GROWING,
    }


def add_volumes(count, storage_class=GROWING):
    """Empty directories of the machine, for the next claims."""
    on_this_machine = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}
    volumes = []
    for _ in range(count):
        folder = state() / "volumes" / secrets.token_hex(4)
        folder.mkdir(parents=True)
        spec = {
            "storageClassName": storage_class,
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(folder)},
            "nodeAffinity": {"required": on_this_machine},
        }
        volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{folder.name}"}, "spec": spec})
    apply(*volumes)
