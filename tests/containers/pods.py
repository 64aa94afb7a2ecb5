"""Turns the rendered chart into containers, as a kubelet would."""

import json
import re
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import httpx
import yaml

from chronik._base.address import join_address
from tests.chaos import namespaces
from tests.containers.engine import Container, run

CHART = str(Path(__file__).resolve().parents[2] / "deploy/helm/chronik")
HOST = namespaces.address(namespaces.CLIENT)
ZONE = "topology.kubernetes.io/zone"
DOMAIN = "chronik-nodes.shop.svc.cluster.local"
TOKEN = "token of the service account"


def render(values):
    """The objects of the release `chronik` in the namespace `shop`, by kind and name."""
    text = run(["helm", "template", "chronik", CHART, "-n", "shop", "--set", "image.repository=chronik", "-f", "-"], json.dumps(values))
    return {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(text) if one}


class Pod(Container):
    def __init__(self, folder, objects, number, names, secret, address_of=namespaces.address):
        name = f"chronik-{number}"
        variables = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": "443", "AWS_EC2_METADATA_DISABLED": "true"}
        super().__init__(folder / name, names[f"{name}.{DOMAIN}"], names, variables, address_of, name)
        self.ip = address_of(self.member)
        spec = objects["StatefulSet", "chronik"]["spec"]["template"]["spec"]
        (self.spec,) = spec["containers"]
        fields = {"metadata.name": name, "spec.nodeName": f"machine-{number}", f"metadata.labels['{ZONE}']": f"zone-{number}"}
        fields |= {"status.hostIP": address_of(namespaces.CLIENT), "status.podIPs": self.ip}
        for variable in self.spec["env"]:
            match variable:
                case {"valueFrom": {"fieldRef": field}}:
                    value = fields[field["fieldPath"]]
                case {"valueFrom": {"secretKeyRef": entry}}:
                    value = secret[entry["key"]]
                case _:
                    value = variable["value"]
            self.environment[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: self.environment[found[1]], value)
        places = {mount["name"]: mount["mountPath"] for mount in self.spec["volumeMounts"]}
        for volume in spec["volumes"]:
            files = objects["ConfigMap", volume["configMap"]["name"]]["data"] if "configMap" in volume else secret if "secret" in volume else {}
            for file, text in files.items():
                self.write(f"{places[volume['name']]}/{file}", text)
        if objects["ServiceAccount", spec["serviceAccountName"]]["automountServiceAccountToken"]:
            self.write("/run/secrets/kubernetes.io/serviceaccount/token", TOKEN)
            self.write("/run/secrets/kubernetes.io/serviceaccount/ca.crt", secret["ca.crt"])
        self.start(self.spec["command"])

    def passes(self, probe):
        get = self.spec[probe]["httpGet"]
        (port,) = (port["containerPort"] for port in self.spec["ports"] if port["name"] == get["port"])
        return httpx.get(f"http://{join_address(self.ip, port)}{get['path']}", trust_env=False).is_success


class _Machines(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.headers["Authorization"] == f"Bearer {TOKEN}" else 401)
        self.end_headers()
        self.wfile.write(json.dumps({"metadata": {"labels": {ZONE: self.path.replace("/api/v1/nodes/machine", "zone")}}}).encode())


def serve_machines(certificate):
    """A stand-in for the one route of Kubernetes' API that pods use."""
    server, context = HTTPServer((HOST, 443), _Machines), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    Thread(target=server.serve_forever, daemon=True).start()
