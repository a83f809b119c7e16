"""OpenTofu and the real AWS provider, at work on a copy of terraform/ and against the test's account."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from account import Account

SOURCES = Path(__file__).resolve().parents[1]
TOOLS = (SOURCES.parent / "target/tools").resolve() / "opentofu"
PROVIDER_VERSION = "6.46.0"
PACKAGES = ["opentofu=1.11.5", f"terraform-provider-aws={PROVIDER_VERSION}"]
SECONDS_MAX = 1800
# The examples stay as they are. This file is added to them.
OVERRIDE = """
provider "aws" {
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  s3_use_path_style           = true
  max_retries                 = 2
}
"""


class Refused(Exception):
    """A command of OpenTofu has failed."""


def provider() -> Path:
    return next(TOOLS.glob(f"plugins/*/hashicorp/aws/{PROVIDER_VERSION}/*/terraform-provider-aws*"))


def install() -> Path:
    """Installs OpenTofu and the provider, unless they are there. Returns the settings that name the provider."""
    settings = TOOLS / f"{'-'.join(PACKAGES)}.rc"
    if not settings.exists():
        if not shutil.which("micromamba"):
            raise SystemExit(
                "micromamba is missing; it installs OpenTofu and the AWS provider from conda-forge"
            )
        create = ["micromamba", "create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"]
        subprocess.run([*create, str(TOOLS), *PACKAGES], check=True)
        # With a mirror instead of an override, each command would compute the checksum of 1.3 GB.
        override = f'dev_overrides {{\n    "hashicorp/aws" = "{provider().parent}"\n  }}'
        settings.write_text(f"provider_installation {{\n  {override}\n}}\n")
    return settings


class Tofu:
    """One root module, such as examples/minimal, with its state."""

    def __init__(self, account: "Account", work: Path, root: str, sources: Path = SOURCES) -> None:
        # A switch leads only to the test's own guests.
        routes = {line.split()[0] for line in Path("/proc/net/route").read_text().splitlines()[1:]}
        if ways_out := routes - {"switch"}:
            raise SystemExit(f"this needs a network with no way out, but has {ways_out}; use terraform/check")
        self.copy, self.folder = work / "terraform", work / "terraform" / root
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(work),
            "TF_CLI_CONFIG_FILE": str(install()),
            "CHECKPOINT_DISABLE": "1",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": account.endpoint,
            # The provider puts the account's number before the host of S3 Control, and that name has no address.
            "HTTP_PROXY": account.endpoint,
            # Go then spends less time on its garbage.
            "GOGC": "300",
        }
        self.take(sources)
        (self.folder / "moto_override.tf").write_text(OVERRIDE)
        if (example := self.folder / "terraform.tfvars.example").exists():
            shutil.copy(example, self.folder / "terraform.tfvars")

    def take(self, sources: Path, part: str = "") -> None:
        """Copies these sources, or this folder of them. The state stays."""
        shutil.rmtree(self.copy / part, ignore_errors=True)
        shutil.copytree(
            sources / part, self.copy / part, ignore=shutil.ignore_patterns("*.tfstate*", ".terraform*")
        )
        self.run("get")

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.folder / name).read_text()
        if old not in text:
            raise ValueError(f"{name} lacks `{old}`")
        (self.folder / name).write_text(text.replace(old, new, 1))

    def run(self, *words: str) -> str:
        command = [str(TOOLS / "bin/tofu"), *words]
        done = subprocess.run(
            command,
            check=False,
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        with (self.copy.parent / "tofu.log").open("a") as log:
            log.write(f"$ tofu {' '.join(words)}\n{done.stdout}{done.stderr}")
        if done.returncode:
            raise Refused(f"tofu {' '.join(words)}:\n{done.stderr[-4000:]}")
        return done.stdout

    def changes(self, *words: str) -> dict[str, str]:
        """Runs plan, apply or destroy. Returns what its plan does to each resource, such as "will be created"."""
        # Most of the time, the provider waits.
        said = self.run(*words, "-no-color", "-input=false", "-parallelism=50")
        lines = re.findall(r"^  # ((?:module\.|aws_).*?) ((?:will|must|has|is) .*)$", said, re.MULTILINE)
        found = {address.removeprefix("module.tako.module."): action for address, action in lines}
        if not found and "No changes." not in said:
            found["outputs"] = "will change"
        return found

    def plan(self, *words: str) -> dict[str, str]:
        return self.changes("plan", *words)

    def apply(self, *words: str) -> dict[str, str]:
        return self.changes("apply", "-auto-approve", *words)

    def destroy(self) -> dict[str, str]:
        return self.changes("destroy", "-auto-approve")

    def output(self, name: str) -> Any:
        return json.loads((self.folder / "terraform.tfstate").read_text())["outputs"][name]["value"]
