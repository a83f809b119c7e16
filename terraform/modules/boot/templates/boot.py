#!/usr/bin/python3
"""Prepares this instance for its process: secrets, the program, its environment.

Owns: everything that comes from AWS at a start, downloaded with the instance's own role.
In: /etc/tako/boot.json. Out: /etc/tako/tls, /etc/tako/tokens.yaml, /etc/tako/issuers.yaml,
/usr/local/bin/NAME, /etc/tako/env, and for a coordinator its configuration.
Runs at every start, before the process. It retries until everything is available, because the operator
adds the secrets after the instances exist.
Uses only Python's standard library, so that nothing is installed from the internet.
Not here: the disk (disk.sh), running the process (the units), the end of a launch (in_service.py).
"""
import argparse
import contextlib
import datetime
import grp
import hashlib
import hmac
import http.client
import json
import os
import pathlib
import pwd
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

WAIT_SECONDS = 10
PEER_ROUNDS = 3
ANSWER_SECONDS = 10
EMPTY = hashlib.sha256(b"").hexdigest()


def log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


@contextlib.contextmanager
def fetching(what: str) -> Iterator[None]:
    """Adds the name of a secret or an object to an error, because the answers of AWS lack it."""
    try:
        yield
    except OSError as error:
        detail = error.read().decode(errors="replace") if isinstance(error, urllib.error.HTTPError) else ""
        raise OSError(f"cannot get {what}: {error} {detail[:300]}".rstrip()) from None


class Metadata:
    """The instance metadata service, version 2 only."""

    def __init__(self) -> None:
        default = "http://169.254.169.254"
        self.base = os.environ.get("AWS_EC2_METADATA_SERVICE_ENDPOINT", default).rstrip("/")

    def get(self, path: str) -> str:
        ask = urllib.request.Request(
            f"{self.base}/latest/api/token",
            method="PUT",
            headers={"X-aws-ec2-metadata-token-ttl-seconds": "60"},
        )
        with urllib.request.urlopen(ask, timeout=ANSWER_SECONDS) as answer:
            token = answer.read().decode()
        ask = urllib.request.Request(
            f"{self.base}/latest/meta-data/{path}", headers={"X-aws-ec2-metadata-token": token}
        )
        with urllib.request.urlopen(ask, timeout=ANSWER_SECONDS) as answer:
            return str(answer.read().decode())

    def credentials(self) -> dict[str, str]:
        role = self.get("iam/security-credentials/").strip()
        found: dict[str, str] = json.loads(self.get(f"iam/security-credentials/{role}"))
        return found


def sign(
    request: urllib.request.Request,
    service: str,
    region: str,
    credentials: dict[str, str],
    body_sha256: str,
    now: datetime.datetime,
) -> urllib.request.Request:
    """Adds an AWS signature, version 4. The request's path must already be escaped."""
    url = urllib.parse.urlsplit(request.full_url)
    stamp = now.strftime("%Y%m%dT%H%M%SZ")
    headers = {k.lower(): v for k, v in request.header_items()}
    headers |= {"host": url.netloc, "x-amz-date": stamp, "x-amz-content-sha256": body_sha256}
    if credentials.get("Token"):
        headers["x-amz-security-token"] = credentials["Token"]
    names = ";".join(sorted(headers))
    lines = "".join(f"{name}:{headers[name].strip()}\n" for name in sorted(headers))
    canonical = f"{request.get_method()}\n{url.path or '/'}\n\n{lines}\n{names}\n{body_sha256}"
    scope = f"{stamp[:8]}/{region}/{service}/aws4_request"
    digest = hashlib.sha256(canonical.encode()).hexdigest()
    key = ("AWS4" + credentials["SecretAccessKey"]).encode()
    for part in scope.split("/"):
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()
    text = f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{digest}"
    signature = hmac.new(key, text.encode(), hashlib.sha256).hexdigest()
    for name in set(headers) - {"host"}:
        request.add_header(name, headers[name])
    request.add_header(
        "Authorization",
        f"AWS4-HMAC-SHA256 Credential={credentials['AccessKeyId']}/{scope}, "
        f"SignedHeaders={names}, Signature={signature}",
    )
    return request


class Aws:
    """The AWS calls of this script. Tests set AWS_ENDPOINT_URL to use another server."""

    def __init__(self, region: str, metadata: Metadata) -> None:
        self.region, self.metadata = region, metadata
        self.endpoint = os.environ.get("AWS_ENDPOINT_URL", "").rstrip("/")

    def send(
        self, request: urllib.request.Request, service: str, body_sha256: str
    ) -> http.client.HTTPResponse:
        now = datetime.datetime.now(datetime.timezone.utc)
        sign(request, service, self.region, self.metadata.credentials(), body_sha256, now)
        answer: http.client.HTTPResponse = urllib.request.urlopen(request, timeout=60)
        return answer

    def secret(self, arn: str) -> str:
        url = self.endpoint or f"https://secretsmanager.{self.region}.amazonaws.com"
        body = json.dumps({"SecretId": arn}).encode()
        request = urllib.request.Request(
            url + "/",
            data=body,
            headers={
                "Content-Type": "application/x-amz-json-1.1",
                "X-Amz-Target": "secretsmanager.GetSecretValue",
            },
        )
        with fetching(arn), self.send(request, "secretsmanager", hashlib.sha256(body).hexdigest()) as answer:
            return str(json.load(answer)["SecretString"])

    def autoscaling(self, action: str, fields: dict[str, str]) -> None:
        url = self.endpoint or f"https://autoscaling.{self.region}.amazonaws.com"
        body = urllib.parse.urlencode({"Action": action, "Version": "2011-01-01", **fields}).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
        request = urllib.request.Request(url + "/", data=body, headers=headers)
        self.send(request, "autoscaling", hashlib.sha256(body).hexdigest()).close()

    def download(self, url: str, target: pathlib.Path) -> str:
        """Downloads s3://BUCKET/KEY to a file and returns its SHA-256."""
        bucket, key = url.removeprefix("s3://").split("/", 1)
        key = urllib.parse.quote(key, safe="/-_.~")
        host = f"https://{bucket}.s3.{self.region}.amazonaws.com"
        host = f"{self.endpoint}/{bucket}" if self.endpoint else host
        sha256 = hashlib.sha256()
        with fetching(url), self.send(urllib.request.Request(f"{host}/{key}"), "s3", EMPTY) as answer:
            with open(target, "wb") as file:
                while block := answer.read(1 << 20):
                    sha256.update(block)
                    file.write(block)
        return sha256.hexdigest()


class Host:
    """This machine's files, below `root`, and the user that runs the process."""

    def __init__(self, root: str, user: str) -> None:
        self.root = pathlib.Path(root)
        try:
            self.owner = pwd.getpwnam(user).pw_uid, grp.getgrnam(user).gr_gid
        except KeyError:
            raise SystemExit(f"user {user} does not exist; choose another one with --user") from None

    def path(self, name: str) -> pathlib.Path:
        return self.root / name.lstrip("/")

    def write(self, name: str, text: str, mode: int, owned: bool = True) -> None:
        """Replaces a file atomically, so that no process reads an incomplete one."""
        path = self.path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f".{path.name}.new")
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        if owned and os.geteuid() == 0:
            os.chown(new, *self.owner)
        new.chmod(mode)
        new.rename(path)


def install_tls(host: Host, aws: Aws, arn: str) -> None:
    found = json.loads(aws.secret(arn))
    if not all(isinstance(found.get(part), str) and found[part] for part in ["ca", "cert", "key"]):
        raise ValueError('the TLS secret must be {"ca": …, "cert": …, "key": …}, each of them PEM')
    folder = host.path("/etc/tako/tls")
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o700)
    if os.geteuid() == 0:
        os.chown(folder, *host.owner)
    for part in ["ca", "cert", "key"]:
        host.write(f"/etc/tako/tls/{part}.pem", found[part].rstrip() + "\n", 0o600)


def install_binary(host: Host, aws: Aws, binary: dict[str, str]) -> None:
    """Installs the program. A download gets its final name only if its SHA-256 is right."""
    path = host.path(f"/usr/local/bin/{binary['name']}")
    if path.exists() and hashlib.sha256(path.read_bytes()).hexdigest() == binary["sha256"]:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(f".{path.name}.new")
    found = aws.download(binary["url"], new)
    if found != binary["sha256"]:
        new.unlink()
        raise ValueError(f"{binary['url']} has SHA-256 {found}, expected {binary['sha256']}")
    new.chmod(0o755)
    new.rename(path)


def configuration_in_force(host: Host, peers: list[str]) -> Any:
    """Returns the configuration of another coordinator, or None. It may be newer than the rendered one."""
    context = ssl.create_default_context(cafile=host.path("/etc/tako/tls/ca.pem"))
    tls = host.path("/etc/tako/tls")
    context.load_cert_chain(tls / "cert.pem", tls / "key.pem")
    for turn in range(PEER_ROUNDS if peers else 0):
        for peer in peers:
            try:
                with urllib.request.urlopen(
                    f"https://{peer}/configuration", timeout=ANSWER_SECONDS, context=context
                ) as answer:
                    return json.load(answer)["configuration"]
            except (OSError, ValueError, KeyError) as error:
                log(f"cannot get the configuration from coordinator {peer}: {error}")
        if turn + 1 < PEER_ROUNDS:
            time.sleep(WAIT_SECONDS)
    return None


def install_configuration(host: Host, coordinator: dict[str, Any]) -> None:
    """Writes the file only if it is missing. Later, the coordinator itself updates it."""
    path = coordinator["configuration"]
    if host.path(path).exists():
        return
    found = configuration_in_force(host, coordinator["peers"])
    rendered = host.path("/etc/tako/cluster.yaml").read_text()
    log("the configuration is " + ("from Terraform" if found is None else "from another coordinator"))
    text = rendered if found is None else json.dumps(found, ensure_ascii=False) + "\n"
    host.write(path, text, 0o640)


def prepare(host: Host, told: dict[str, Any]) -> None:
    metadata = Metadata()
    aws = Aws(told["region"], metadata)
    install_tls(host, aws, told["secrets"]["tls"])
    if told["secrets"].get("tokens"):
        host.write("/etc/tako/tokens.yaml", aws.secret(told["secrets"]["tokens"]), 0o600)
    if told["secrets"].get("issuers"):
        host.write("/etc/tako/issuers.yaml", aws.secret(told["secrets"]["issuers"]), 0o600)
    if told["secrets"].get("scrape_token"):
        token = aws.secret(told["secrets"]["scrape_token"]).strip()
        host.write("/etc/tako/scrape-token", token, 0o600)
    install_binary(host, aws, told["binary"])
    instance = metadata.get("instance-id")
    lines = [f"TAKO_INSTANCE={instance}", f"AWS_REGION={told['region']}"]
    if told.get("leave"):
        lines.append(f"TAKO_HOST={metadata.get('local-hostname').split()[0]}")
        lines.append(f"TAKO_ZONE={metadata.get('placement/availability-zone')}")
    lines += [f"{name}={value}" for name, value in sorted(told["environment"].items())]
    host.write("/etc/tako/env", "\n".join(lines) + "\n", 0o644, owned=False)
    if told.get("coordinator"):
        install_configuration(host, told["coordinator"])


def arguments(description: str) -> tuple[argparse.Namespace, Host]:
    """Parses the command line; also returns the machine that it describes."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--root", default="/", help="folder to use as the root of the file system")
    parser.add_argument("--user", default="tako")
    parser.add_argument("--tries", type=int, help="exit with code 1 after this many tries; default: no limit")
    args = parser.parse_args()
    return args, Host(args.root, args.user)


def main() -> None:
    args, host = arguments(__doc__.splitlines()[0])
    told = json.loads(host.path("/etc/tako/boot.json").read_text())
    tries = 0
    while True:
        tries += 1
        try:
            prepare(host, told)
            return
        except (OSError, ValueError, KeyError) as error:
            log(f"not ready yet, will retry: {error}")
        if args.tries and tries >= args.tries:
            raise SystemExit(1)
        time.sleep(WAIT_SECONDS)


if __name__ == "__main__":
    main()
