"""Kubernetes' own control plane and CoreDNS, and a client of its API."""

import http.client
import json
import ssl

from harness.programs import ROOT, output_of
from harness.web import exchange
from harness.workspace import Workspace
from machines.network import HOST

TOOLS = ROOT / "target/tools/kubernetes/bin"
API_PORT, TOKEN = 6443, "only-for-this-test"
SERVICES = "10.96.0.0/24"
COREFILE = """
.:53 {{
    bind {host}
    errors
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
    }}
}}
"""


class ControlPlane:
    def __init__(self, workspace: Workspace) -> None:
        self.workspace, self.tls = workspace, workspace.folder / "api-tls"
        output_of(workspace.programs.tako(), "tls", "create", self.tls, "--host", HOST)
        self.trust = ssl.create_default_context(cafile=self.tls / "ca.pem")
        self.kubeconfig = self.write_kubeconfig("kubeconfig", self.tls / "ca.pem")

    def write_kubeconfig(self, name: str, authority: object):
        cluster = {"server": f"https://{HOST}:{API_PORT}", "certificate-authority": str(authority)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        file = self.workspace.write(name, json.dumps(config))
        file.chmod(0o600)
        return file

    def start(self, *without_controllers: str) -> None:
        workspace, key = self.workspace, self.tls / "accounts.pem"
        output_of("openssl", "genrsa", "-out", key)
        workspace.start("etcd", TOOLS / "etcd", "--data-dir", "etcd")
        tokens = workspace.write("api-tokens.csv", f"{TOKEN},admin,admin,system:masters\n")
        server = workspace.start(
            "kube-apiserver",
            TOOLS / "kube-apiserver",
            *["--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={HOST}"],
            *[f"--tls-cert-file={self.tls}/cert.pem", f"--tls-private-key-file={self.tls}/key.pem"],
            *[f"--token-auth-file={tokens}", "--authorization-mode=RBAC", "--service-account-issuer=test"],
            *[f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"],
            *[f"--service-cluster-ip-range={SERVICES}", "--kubelet-preferred-address-types=InternalIP"],
            # Only the controller that watches real machines would remove this taint.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        server.wait_until("the API is ready", lambda: self.raw("GET", "/readyz"), 300, every=1)
        common = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        workspace.start("kube-scheduler", TOOLS / "kube-scheduler", *common)
        controllers = ",".join(["*", *(f"-{name}" for name in without_controllers)])
        workspace.start(
            "kube-controller-manager", TOOLS / "kube-controller-manager", *common, f"--controllers={controllers}"
        )
        corefile = workspace.write("Corefile", COREFILE.format(host=HOST, kubeconfig=self.kubeconfig))
        workspace.start("coredns", TOOLS / "coredns", "-conf", corefile)

    def raw(self, method: str, path: str, body: str = "") -> bytes:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection(HOST, API_PORT, context=self.trust, timeout=30)
        try:
            headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
            return exchange(connection, method, path, body, headers)
        finally:
            connection.close()

    def ask(self, method: str, path: str, body: object = None):
        return json.loads(self.raw(method, path, "" if body is None else json.dumps(body)))

    def items(self, path: str) -> list[dict]:
        return self.ask("GET", path)["items"]
