#!/usr/bin/python3
"""Reports to autoscaling that this instance serves requests, which ends its launch.

Owns: waiting until the process answers at /healthz, then one call to autoscaling.
In: /etc/tako/boot.json. Autoscaling does not count the instance before this call. An instance that
cannot start therefore never replaces one that serves.
Not here: the files that the process needs to start (boot.py).
"""
import json
import ssl
import time
import urllib.error
import urllib.request
from typing import Any

from boot import ANSWER_SECONDS, WAIT_SECONDS, Aws, Host, Metadata, arguments, log

# Autoscaling may register the launch only after the instance has started, so the call is retried.
UNKNOWN_TRIES = 30


def serves(host: Host, address: str, port: int) -> bool:
    # The certificate has the cluster's names, but this request may go to 127.0.0.1.
    context = ssl.create_default_context(cafile=host.path("/etc/tako/tls/ca.pem"))
    context.check_hostname = False
    url = f"https://{address}:{port}/healthz"
    with urllib.request.urlopen(url, timeout=ANSWER_SECONDS, context=context) as answer:
        return bool(answer.status == 200)


def tell_hook(aws: Aws, hook: dict[str, Any], action: str, **fields: str) -> None:
    """Sends an action about this instance to a lifecycle hook."""
    names = {"AutoScalingGroupName": hook["group"], "LifecycleHookName": hook["hook"]}
    aws.autoscaling(action, {**names, "InstanceId": aws.metadata.get("instance-id"), **fields})


def end_hook(aws: Aws, hook: dict[str, Any]) -> bool:
    """Returns False if autoscaling does not hold this instance in the lifecycle hook."""
    try:
        tell_hook(aws, hook, "CompleteLifecycleAction", LifecycleActionResult="CONTINUE")
    except urllib.error.HTTPError as error:
        answer = error.read().decode(errors="replace")
        # Throttling and expired credentials have the same status, so only the code tells them apart.
        if "<Code>ValidationError</Code>" not in answer:
            raise OSError(f"autoscaling answers {error.code}: {answer[:300]}") from None
        log(f"autoscaling has no hook to end: {answer[:300]}")
        return False
    return True


def main() -> None:
    args, host = arguments(__doc__.splitlines()[0])
    told = json.loads(host.path("/etc/tako/boot.json").read_text())
    aws = Aws(told["region"], Metadata())
    tries = unknown = 0
    while True:
        tries += 1
        try:
            # A proxy listens at all addresses, but a joining node only at the name that it advertises.
            address = aws.metadata.get("local-hostname").split()[0] if told.get("leave") else "127.0.0.1"
            if serves(host, address, told["launch"]["port"]):
                if end_hook(aws, told["launch"]):
                    return
                unknown += 1
        except (OSError, ValueError) as error:
            log(f"not in service yet, will retry: {error}")
        # Autoscaling knows of no launch if the instance was only restarted: it is already in service.
        if unknown >= UNKNOWN_TRIES:
            return
        if args.tries and tries >= args.tries:
            raise SystemExit(1)
        time.sleep(WAIT_SECONDS)


if __name__ == "__main__":
    main()
