#!/usr/bin/python3
"""Sets the size of the node group. The master coordinator runs it as its --scale-command.

In: the number of instances; AWS_REGION, TAKO_NODE_GROUP and TAKO_NODE_GROUP_MAX from /etc/tako/env.
"""
import os
import sys
import urllib.error

from boot import Aws, Metadata


def main() -> None:
    # The coordinator also asks for substitutes of lost nodes, and autoscaling refuses a size above its bound.
    size = min(int(sys.argv[1]), int(os.environ["TAKO_NODE_GROUP_MAX"]))
    fields = {"AutoScalingGroupName": os.environ["TAKO_NODE_GROUP"], "DesiredCapacity": str(size)}
    try:
        Aws(os.environ["AWS_REGION"], Metadata()).autoscaling("SetDesiredCapacity", fields)
    except urllib.error.HTTPError as error:
        raise SystemExit(f"autoscaling refuses: {error.read().decode(errors='replace')[:300]}") from None
    except OSError as error:
        raise SystemExit(f"autoscaling does not answer: {error}") from None


if __name__ == "__main__":
    main()
