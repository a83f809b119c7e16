#!/usr/bin/env bash
# Builds a container image from a compiled program.
#
#   cmd/tako/package/image.sh BINARY TAG [BASE]
#
# BASE replaces the Dockerfile's base image. Its C library must be at least as new as the one on the
# machine that built BINARY. Needs docker and strip.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=${1:?BINARY is missing} tag=${2:?TAG is missing: the name of the image} base=${3:-}
[[ -x $binary ]] || {
    echo "image.sh: no program at $binary; build it with: cargo build --profile dist --locked --package tako" >&2
    exit 1
}
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -m 700 "$context/data"
install -m 755 "$binary" "$context/tako"
strip --strip-unneeded "$context/tako"
docker build --tag "$tag" ${base:+--build-arg "BASE=$base"} --file "$here/image/Dockerfile" "$context"
